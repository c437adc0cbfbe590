// A small RocksDB database whose writes are synced and that continues after
// its disk was full.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "common/rocks/high_water_mark.h"

namespace rocksdb {
struct Options;
}  // namespace rocksdb

namespace paramo {

// Recovers from a full disk by reopening the database. RocksDB 7.8's own
// recovery keeps the failed write-ahead log if the memtable is empty, and the
// next write then aborts the process.
//
// Call Open, then Attach, then Write. Threads: one at a time.
class SyncedDb {
 public:
  SyncedDb(std::string dir, std::string mark_path,
           const rocksdb::Options& options);
  ~SyncedDb();
  SyncedDb(const SyncedDb&) = delete;
  SyncedDb& operator=(const SyncedDb&) = delete;

  // Checks the database against its high-water mark and opens it.
  // Errors: of HighWaterMark::Verify and DB::Open.
  rocksdb::Status Open();

  // Starts to maintain the mark, and converts files of other table formats.
  // Errors: of HighWaterMark::Attach.
  rocksdb::Status Attach();

  // Writes and syncs `batch`; see HighWaterMark::Write.
  // Errors: IsRocksOutOfSpace while the disk is full, and then until it has
  //         room for two write buffers. Others of RocksDB.
  rocksdb::Status Write(rocksdb::WriteBatch& batch);

  // Valid until the next Write. Null while the database cannot be reopened.
  rocksdb::DB* db() const { return db_.get(); }

 private:
  rocksdb::Status Reopen();

  const std::string dir_;
  const std::unique_ptr<rocksdb::Options> options_;
  HighWaterMark mark_;
  std::unique_ptr<rocksdb::DB> db_;
  // While the database needs reopening: the last acknowledged sequence number.
  std::optional<uint64_t> failed_at_;
};

}  // namespace paramo
