paramo_test(server_monitor
  SOURCES history_test.cc monitor_test.cc placement_progress_test.cc
  DEPS paramo::server_coordinator paramo::proto
  LABELS unit)
