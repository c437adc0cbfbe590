paramo_library(worker/data
  SOURCES batch_plan.cc block_cache.cc block_order.cc byte_source.cc
          cell_values.cc csv.cc csv_layout.cc csv_row.cc dataset.cc debgraph.cc
          example_files.cc example_store.cc feature_scaler.cc file_kind.cc
          file_listing.cc folder_columns.cc gzip_file.cc idx_dataset.cc
          indexed_dataset.cc input_file.cc label_set.cc labelled_data.cc
          libsvm.cc line_reader.cc parquet.cc partition.cc row_report.cc
          share_layout.cc shared_data.cc spill_buffer.cc survey_records.cc
          text_examples.cc lake_tables.cc path_pattern.cc row_split.cc
          row_hashes.cc run_files.cc s3_location.cc total_rows.cc
          row_overlap.cc training_history.cc
  DEPS paramo::common_base paramo::common_text paramo::common_clock absl::status
       absl::statusor absl::span absl::flat_hash_map absl::cleanup
  PRIVATE_DEPS paramo::common_blob paramo::common_cuda
               paramo::common_hash ZLIB::ZLIB PkgConfig::LIBARCHIVE PkgConfig::LIBZSTD)

if(PARAMO_HAS_PARQUET)
  add_library(paramo_parquet MODULE parquet_module.cc)
  target_link_libraries(paramo_parquet PRIVATE paramo::common_base paramo_arrow)
  # In a wheel, the module is in paramo/bin, and pyarrow is beside paramo.
  set_target_properties(paramo_parquet PROPERTIES
    LIBRARY_OUTPUT_DIRECTORY ${CMAKE_RUNTIME_OUTPUT_DIRECTORY}
    CXX_VISIBILITY_PRESET hidden INSTALL_RPATH "$ORIGIN/../../pyarrow")
  if(NOT SKBUILD)  # whose pyarrow is in a temporary folder
    set_target_properties(paramo_parquet PROPERTIES INSTALL_RPATH_USE_LINK_PATH ON)
  endif()
endif()
