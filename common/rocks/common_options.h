// The options that every RocksDB database of Paramo has.
#pragma once

namespace rocksdb {
struct BlockBasedTableOptions;
struct Options;
}  // namespace rocksdb

namespace paramo {

// Sets `table` as the table options, and overrides each default that makes the
// files depend on the release of RocksDB. Also sends RocksDB's errors to our
// log, and protects the MANIFEST on a full disk.
void SetCommonRocksOptions(rocksdb::BlockBasedTableOptions table,
                           rocksdb::Options& options);

}  // namespace paramo
