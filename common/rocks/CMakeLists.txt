paramo_library(common/rocks
  SOURCES common_options.cc file_format.cc high_water_mark.cc logger.cc out_of_space.cc synced_db.cc
  DEPS paramo::common_base
  PRIVATE_DEPS paramo::common_hash RocksDB::rocksdb-shared)
