paramo_binary(failover_bench
  SOURCES failover_bench.cc
  DEPS paramo::client_core paramo::client_include paramo::common_config)
paramo_manual_benchmark(failover_bench)
