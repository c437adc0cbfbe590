add_executable(transport_bench transport_bench.cc)
target_link_libraries(transport_bench PRIVATE
  paramo::common_transport paramo::common_wire)
paramo_manual_benchmark(transport_bench)
