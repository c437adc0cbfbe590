paramo_test(client_cli
  SOURCES describe_test.cc cli_test.cc demo_job_test.cc drain_test.cc gradient_spec_test.cc neighbours_test.cc
          import_order_test.cc output_test.cc
          process_test.cc progress_test.cc snapshot_progress_test.cc
          table_spec_test.cc
  DEPS paramo::tests_kit paramo::client_cli paramo::common_hash paramo::proto ZLIB::ZLIB
  LABELS unit)
# They run the tool itself.
add_dependencies(client_cli_test paramo paramo-serve)
