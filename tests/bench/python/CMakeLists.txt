add_executable(pull_bench pull_bench.cc)
target_link_libraries(pull_bench PRIVATE paramo::client_core)

add_executable(serving_load EXCLUDE_FROM_ALL serving_load.cc)
target_link_libraries(serving_load PRIVATE paramo::client_serving paramo::proto_grpc)
