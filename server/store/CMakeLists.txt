paramo_library(server/store
  SOURCES
    huge_writes.cc meta_store.cc rocks.cc round_file.cc row_fetch.cc
    row_store.cc row_store_merge.cc row_store_write.cc shard_flush.cc
    write_behind.cc
    disk/data_dir.cc disk/data_dir_file.cc disk/disk_guard.cc disk/disk_room.cc
    disk/disk_meter.cc disk/marks.cc disk/replace_database.cc disk/scrubber.cc
    pages/page.cc pages/page_fetcher.cc pages/page_map.cc pages/page_store.cc
    pages/page_store_write.cc pages/read_queue.cc pages/sst_format.cc
    runs/merge_cursor.cc runs/merge_policy.cc runs/merger.cc runs/run.cc
    runs/run_directory.cc runs/run_lookup.cc runs/run_reader.cc
    runs/run_writer.cc
  DEPS paramo::common_base paramo::common_clock absl::status absl::statusor
       absl::flat_hash_map absl::strings absl::span absl::time
  PRIVATE_DEPS paramo::common_hash paramo::common_mem paramo::common_rocks RocksDB::rocksdb-shared ZLIB::ZLIB)
