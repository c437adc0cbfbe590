paramo_test(common_base
  SOURCES base_test.cc daemon_test.cc fault_point_test.cc limits_test.cc parent_watch_test.cc resources_test.cc ring_test.cc
    private_directory_test.cc release_test.cc sort_by_key_test.cc threads_test.cc
  DEPS paramo::common_base
  LABELS unit)
