paramo_library(server/store
  SOURCES data_dir.cc data_dir_file.cc disk_guard.cc disk_room.cc huge_writes.cc meta_store.cc replace_rows.cc rocks.cc
          round_file.cc row_fetch.cc row_spill.cc row_store.cc
          row_store_ingest.cc shard_flush.cc write_behind.cc
  DEPS paramo::common_base paramo::common_clock absl::status absl::statusor
       absl::strings absl::span absl::time
  PRIVATE_DEPS paramo::common_hash paramo::common_mem paramo::common_rocks RocksDB::rocksdb-shared ZLIB::ZLIB)
