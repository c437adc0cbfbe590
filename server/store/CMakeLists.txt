paramo_library(server/store
  SOURCES data_dir.cc data_dir_file.cc disk_guard.cc disk_room.cc huge_writes.cc marks.cc
          meta_store.cc replace_database.cc rocks.cc scrubber.cc
          round_file.cc row_fetch.cc merge_cursor.cc merge_policy.cc merger.cc page.cc page_store.cc
          page_store_write.cc row_store.cc row_store_merge.cc row_store_write.cc run.cc
          run_directory.cc run_reader.cc run_writer.cc shard_flush.cc write_behind.cc
  DEPS paramo::common_base paramo::common_clock absl::status absl::statusor
       absl::flat_hash_map absl::strings absl::span absl::time
  PRIVATE_DEPS paramo::common_hash paramo::common_mem paramo::common_rocks RocksDB::rocksdb-shared ZLIB::ZLIB)
