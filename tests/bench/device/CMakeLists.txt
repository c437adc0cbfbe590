add_executable(device_bench device_bench.cc)
target_link_libraries(device_bench PRIVATE paramo::worker_compute)
add_test(NAME gpu.Benchmark COMMAND device_bench)
set_tests_properties(gpu.Benchmark PROPERTIES
  LABELS gpu TIMEOUT ${PARAMO_TEST_TIMEOUT} RUN_SERIAL ON SKIP_RETURN_CODE 77)
