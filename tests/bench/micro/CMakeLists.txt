# Single parts on one thread (Google Benchmark). One file per part.
add_executable(micro_bench codec_micro.cc log_micro.cc table_micro.cc wire_micro.cc)
target_link_libraries(micro_bench PRIVATE
  paramo::common_codec paramo::common_wire paramo::server_log paramo::common_update paramo::server_table
  absl::time benchmark::benchmark_main)
_paramo_unity(micro_bench)
# That each runs, not how fast: on small tables, each for a moment.
paramo_add_test(NAME bench.Micro COMMAND micro_bench --benchmark_min_time=0.001)
set_tests_properties(bench.Micro PROPERTIES
  LABELS bench TIMEOUT ${PARAMO_TEST_TIMEOUT} ENVIRONMENT PARAMO_MICRO_ROWS=10000
  FAIL_REGULAR_EXPRESSION "ERROR OCCURRED")
