paramo_library(server/store
  SOURCES
    meta_store.cc round_file.cc row_fetch.cc
    row_store.cc row_store_merge.cc row_store_write.cc shard_flush.cc
    write_behind.cc
    disk/data_dir.cc disk/data_dir_file.cc disk/disk_guard.cc disk/disk_room.cc
    disk/disk_meter.cc disk/marks.cc disk/replace_database.cc disk/scrubber.cc
    runs/merge_cursor.cc runs/merge_policy.cc runs/merger.cc runs/run_directory.cc
  DEPS paramo::common_base paramo::common_clock paramo::common_store absl::status absl::statusor
       absl::flat_hash_map absl::strings absl::span absl::time
  PRIVATE_DEPS paramo::common_hash paramo::common_mem paramo::common_rocks RocksDB::rocksdb-shared ZLIB::ZLIB)
