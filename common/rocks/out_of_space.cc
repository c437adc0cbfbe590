#include "common/rocks/out_of_space.h"

#include <rocksdb/status.h>

#include <cerrno>
#include <system_error>

namespace paramo {

// RocksDB has a code only for ENOSPC, and reports EDQUOT as an I/O error that
// ends with strerror's text.
bool IsRocksOutOfSpace(const rocksdb::Status& status) {
  return status.IsNoSpace() ||
         (status.IsIOError() &&
          status.ToString().ends_with(std::generic_category().message(EDQUOT)));
}

}  // namespace paramo
