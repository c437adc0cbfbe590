paramo_test(server_federated
  SOURCES arithmetic_test.cc secure_test.cc
  DEPS paramo::server_federated paramo::worker_federated paramo::proto
  LABELS unit)
