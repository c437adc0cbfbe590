paramo_library(common/rocks
  SOURCES high_water_mark.cc logger.cc synced_db.cc
  DEPS paramo::common_base
  PRIVATE_DEPS paramo::common_hash RocksDB::rocksdb-shared)
