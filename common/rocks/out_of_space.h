// Recognizes a full disk in the errors of RocksDB.
#pragma once

#include <rocksdb/status.h>

#include <cerrno>
#include <system_error>

namespace paramo {

// Whether the disk is full or a quota is exceeded. RocksDB has a code only for
// ENOSPC, and reports EDQUOT as an I/O error that ends with strerror's text.
inline bool IsRocksOutOfSpace(const rocksdb::Status& status) {
  return status.IsNoSpace() ||
         (status.IsIOError() &&
          status.ToString().ends_with(std::generic_category().message(EDQUOT)));
}

}  // namespace paramo
