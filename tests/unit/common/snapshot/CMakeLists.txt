paramo_test(common_snapshot
  SOURCES archive_test.cc erasures_test.cc layer_merge_test.cc repository_test.cc versions_test.cc
  DEPS paramo::common_versions paramo::proto
  LABELS unit)
