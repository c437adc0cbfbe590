paramo_test(client_compression
  SOURCES power_sgd_test.cc
  DEPS paramo::client_collective
  LABELS unit)
