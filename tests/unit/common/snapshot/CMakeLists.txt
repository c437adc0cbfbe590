paramo_test(common_snapshot
  SOURCES repository_test.cc
  DEPS paramo::common_snapshot paramo::proto
  LABELS unit)
