paramo_binary(coordinator_bench
  SOURCES coordinator_bench.cc
  DEPS paramo::client_cli paramo::common_config paramo::common_transport
       paramo::common_wire paramo::proto gRPC::grpc++)
paramo_manual_benchmark(coordinator_bench)
