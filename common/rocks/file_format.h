// Keeps a database readable by every build of Paramo, and distinguishes the
// files of a later RocksDB from damaged ones. See docs/formats/data_dir.md.
#pragma once

#include <cstdint>
#include <string>

#include "absl/status/status.h"

namespace rocksdb {
class ColumnFamilyHandle;
class DB;
}  // namespace rocksdb

namespace paramo {

// The latest table format that Debian 12's RocksDB 7.8 reads.
inline constexpr uint32_t kRocksTableFormat = 5;

// Checks that the database in `dir` has no intact file in a format that this
// build cannot read. RocksDB itself reports such a file as corrupt. Changes no
// file, and leaves missing and damaged files for DB::Open to report.
//
// Errors: FAILED_PRECONDITION  with the file and the remedy
// Cost:   reads the MANIFEST and the footer of each table file.
absl::Status CheckRocksFormat(const std::string& dir);

// Compacts `family` if one of its files is not in kRocksTableFormat. A failure
// is only logged, because this build can still use the database.
void ConvertRocksFormat(rocksdb::DB& db, rocksdb::ColumnFamilyHandle& family);

}  // namespace paramo
