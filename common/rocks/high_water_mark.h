// Detects that a RocksDB database has lost synced writes. RocksDB treats some
// damage to its MANIFEST or write-ahead log as a torn final write, and opens an
// older state without an error. See docs/formats/data_dir.md.
#pragma once

#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "common/base/descriptor.h"

namespace rocksdb {
class DB;
class Status;
class WriteBatch;
struct ColumnFamilyDescriptor;
struct DBOptions;
}  // namespace rocksdb

namespace paramo {

// A file outside the database that holds its latest sequence number and a
// digest of its default column family. The digest reveals a table file that the
// MANIFEST has lost while the write-ahead log still has later writes.
//
// Call Verify, open the database, call Attach, and then write through Write.
//
// Invariants:
//   1. The mark is written after the database is synced, so it is never ahead
//      of an intact database. It may lag, and therefore needs no sync.
//   2. A missing or damaged mark does not keep the database from opening.
//
// Threads: one at a time, and no other thread may write to the database.
class HighWaterMark {
 public:
  explicit HighWaterMark(std::string path) : path_(std::move(path)) {}

  // Compares the closed database in `dir` with the mark and changes no file.
  // Opening it for writing would delete the files that it has lost track of.
  //
  // Errors: Corruption if writes are missing. Other reasons why the database
  //         does not open are left for DB::Open to report.
  rocksdb::Status Verify(
      const std::string& dir, const rocksdb::DBOptions& options,
      const std::vector<rocksdb::ColumnFamilyDescriptor>& families) const;

  // Sets the mark to the current state of `db`, which is borrowed.
  // Errors: of reading the default column family or opening the mark's file.
  rocksdb::Status Attach(rocksdb::DB& db);

  // Writes and syncs `batch`, then advances the mark. The batch may contain
  // only Put and Delete in the default column family.
  // Errors: of RocksDB; IOError if the mark cannot be written although the disk
  //         has room. The batch is then readable, but may not be durable.
  rocksdb::Status Write(rocksdb::WriteBatch& batch);

  // Advances the mark after a durable change to another column family.
  void Advance();

 private:
  // Returns 0 or an errno.
  int WriteMark();

  const std::string path_;
  Descriptor file_;
  rocksdb::DB* db_ = nullptr;
  uint64_t digest_ = 0;
  uint64_t identity_ = 0;
};

}  // namespace paramo
