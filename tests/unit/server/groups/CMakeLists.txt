paramo_test(server_groups
  SOURCES groups_test.cc
  DEPS paramo::server_coordinator paramo::proto
  LABELS unit)
