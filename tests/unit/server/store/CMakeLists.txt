paramo_test(server_store
  SOURCES bit_flip_test.cc data_dir_test.cc disk_guard_test.cc file_format_test.cc full_disk_test.cc
          key_filter_test.cc merge_policy_test.cc meta_store_test.cc page_test.cc round_file_test.cc
          row_store_atomic_test.cc row_store_damage_test.cc row_store_full_disk_test.cc
          row_store_merge_test.cc row_store_model_test.cc row_store_reclaim_test.cc
          row_fetch_test.cc row_store_test.cc write_behind_test.cc
  DEPS paramo::server_store paramo::common_base paramo::common_clock paramo::common_rocks
       paramo::server_coordinator RocksDB::rocksdb-shared
  LABELS unit)
