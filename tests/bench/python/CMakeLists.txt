add_executable(pull_bench pull_bench.cc)
target_link_libraries(pull_bench PRIVATE paramo::client_core)
paramo_manual_benchmark(pull_bench)

add_executable(serving_load serving_load.cc)
target_link_libraries(serving_load PRIVATE paramo::client_serving paramo::proto_serving_grpc)
paramo_manual_benchmark(serving_load)

add_executable(rocksdb_misses rocksdb_misses.cc)
target_link_libraries(rocksdb_misses PRIVATE paramo::common_base paramo::common_rocks
  absl::strings RocksDB::rocksdb-shared)
paramo_manual_benchmark(rocksdb_misses)
