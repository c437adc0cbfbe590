paramo_library(common/store
  SOURCES
    huge_writes.cc rocks.cc
    pages/cache_plan.cc pages/page.cc pages/page_fetcher.cc pages/page_map.cc
    pages/page_reader.cc pages/page_store.cc
    pages/page_store_write.cc pages/read_queue.cc pages/sst_format.cc
    runs/run.cc runs/run_lookup.cc runs/run_reader.cc runs/run_writer.cc
  DEPS paramo::common_base paramo::common_clock absl::status absl::statusor
       absl::flat_hash_map absl::strings absl::span absl::time
  PRIVATE_DEPS paramo::common_hash paramo::common_mem paramo::common_rocks RocksDB::rocksdb-shared ZLIB::ZLIB)
