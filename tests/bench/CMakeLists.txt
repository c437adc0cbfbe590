# `paramo bench`. gRPC is in echo_grpc.cc only; the server's libraries are what
# floors without a wire are made of.
paramo_library(tests/bench
  SOURCES allreduce.cc
          large.cc large_load.cc large_servers.cc large_trial.cc large_usage.cc
          drive.cc echo.cc echo_grpc.cc echo_socket.cc figures.cc floors.cc lab.cc latency.cc
          local_floors.cc machine.cc overload.cc peak.cc plan.cc report.cc rows.cc scale.cc store.cc
          snapshot.cc store_behind.cc store_cases.cc store_fetch.cc table_load.cc wire.cc
  ALONE local_floors.cc store_behind.cc store_cases.cc store_fetch.cc
  DEPS paramo::client_cli paramo::client_core paramo::common_base paramo::common_config
  PRIVATE_DEPS paramo::common_transport paramo::server_log paramo::common_update paramo::server_store
               paramo::client_snapshot paramo::server_table paramo::proto
               paramo::client_collective gRPC::grpc++)
paramo_binary(paramo-bench SOURCES bench_main.cc DEPS paramo::tests_bench paramo::common_transport)
