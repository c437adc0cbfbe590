paramo_test(server_table
  SOURCES block_test.cc distinct_test.cc gradient_test.cc index_test.cc row_test.cc
          table_apply_test.cc table_codec_test.cc table_evict_test.cc table_model_test.cc table_options_test.cc
          row_memory_test.cc row_pool_test.cc stored_table_test.cc table_scan_test.cc table_shard_test.cc
          value_format_test.cc value_scan_test.cc rewrite_test.cc
  DEPS paramo::server_table paramo::common_routing
  LABELS unit)
