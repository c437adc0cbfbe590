// Recognizes a full disk in the errors of RocksDB.
#pragma once

namespace rocksdb {
class Status;
}  // namespace rocksdb

namespace paramo {

// Whether the disk is full or a quota is exceeded.
bool IsRocksOutOfSpace(const rocksdb::Status& status);

}  // namespace paramo
