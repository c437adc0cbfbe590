paramo_test(worker_data
  SOURCES batch_plan_test.cc debgraph_test.cc idx_dataset_test.cc
          libsvm_test.cc partition_test.cc csv_test.cc shared_data_test.cc
          example_store_test.cc text_pieces_test.cc bad_rows_test.cc key_uses_test.cc
          block_prefetch_test.cc phase_progress_test.cc
  DEPS paramo::worker_data paramo::common_hash ZLIB::ZLIB
  LABELS unit)
