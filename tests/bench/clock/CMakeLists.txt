paramo_binary(clock_bench
  SOURCES clock_bench.cc
  DEPS paramo::client_core paramo::client_include paramo::common_config)
paramo_manual_benchmark(clock_bench)
