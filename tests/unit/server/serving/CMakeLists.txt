paramo_test(server_serving
  SOURCES layer_test.cc switch_test.cc
  DEPS paramo::server_serving paramo::client_serving paramo::client_records paramo::proto
  LABELS unit)
