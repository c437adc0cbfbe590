paramo_library(worker/data
  SOURCES
    cell_text.cc dataset.cc example_piece.cc example_store.cc
    indexed_dataset.cc label_set.cc labelled_data.cc phase_progress.cc spill_buffer.cc
    stop_request.cc
    bad_rows/bad_row_guard.cc bad_rows/bad_row_report.cc
    cache/cache_forecast.cc cache/example_loader.cc cache/feature_packer.cc
    cache/file_mapping.cc cache/record_file.cc
    files/block_prefetch.cc files/byte_source.cc files/example_files.cc files/file_kind.cc
    files/file_listing.cc files/folder_columns.cc
    files/input_file.cc files/lake_tables.cc files/line_reader.cc
    files/path_pattern.cc files/run_files.cc files/s3_location.cc files/s3_reader.cc
    formats/csv.cc formats/csv_layout.cc
    formats/csv_row.cc formats/debgraph.cc
    formats/idx_dataset.cc formats/text_encoding.cc formats/text_pieces.cc
    formats/libsvm.cc formats/parquet.cc formats/row_report.cc
    formats/grouped_numbers.cc formats/text_examples.cc
    formats/csv_splitter.cc formats/label_check.cc formats/other_separators.cc
    shares/batch_plan.cc shares/block_cache.cc shares/block_order.cc
    shares/partition.cc shares/share_layout.cc shares/shared_data.cc
    shares/shared_matches.cc shares/survey_records.cc
    split/row_census.cc split/row_hashes.cc split/row_overlap.cc split/row_split.cc
    split/test_matches.cc split/training_summary.cc
    uses/key_counter.cc uses/uses_index.cc
  DEPS paramo::common_base paramo::common_text paramo::common_clock absl::status
       absl::statusor absl::span absl::flat_hash_map absl::cleanup paramo::common_threads
       paramo::common_features
  PRIVATE_DEPS paramo::common_blob paramo::common_cuda PkgConfig::HWY
               paramo::common_hash ZLIB::ZLIB PkgConfig::LIBARCHIVE PkgConfig::LIBZSTD)

if(PARAMO_HAS_PARQUET)
  add_library(paramo_parquet MODULE formats/parquet_module.cc)
  target_link_libraries(paramo_parquet PRIVATE paramo::common_base paramo_arrow)
  # In a wheel, the module is in paramo/bin, and pyarrow is beside paramo.
  set_target_properties(paramo_parquet PROPERTIES
    LIBRARY_OUTPUT_DIRECTORY ${CMAKE_RUNTIME_OUTPUT_DIRECTORY}
    CXX_VISIBILITY_PRESET hidden INSTALL_RPATH "$ORIGIN/../../pyarrow")
  if(NOT SKBUILD)  # whose pyarrow is in a temporary folder
    set_target_properties(paramo_parquet PROPERTIES INSTALL_RPATH_USE_LINK_PATH ON)
  endif()
endif()
