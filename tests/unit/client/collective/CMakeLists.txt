paramo_test(client_collective
  SOURCES ring_test.cc
  DEPS paramo::client_collective
  LABELS unit)
