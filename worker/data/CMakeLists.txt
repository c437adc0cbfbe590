paramo_library(worker/data
  SOURCES batch_plan.cc csv.cc csv_layout.cc csv_row.cc dataset.cc debgraph.cc
          example_files.cc example_store.cc feature_scaler.cc gzip_file.cc
          idx_dataset.cc indexed_dataset.cc input_file.cc label_set.cc
          labelled_data.cc libsvm.cc line_reader.cc partition.cc spill_buffer.cc
  DEPS paramo::common_base paramo::common_clock absl::status absl::statusor
       absl::span absl::flat_hash_map
  PRIVATE_DEPS paramo::common_hash ZLIB::ZLIB PkgConfig::LIBARCHIVE)
