#include "common/rocks/synced_db.h"

#include <rocksdb/db.h>
#include <rocksdb/listener.h>

#include <filesystem>
#include <utility>

#include "common/base/reserved_space.h"
#include "common/base/status.h"
#include "common/rocks/file_format.h"
#include "common/rocks/opened_db.h"
#include "common/rocks/out_of_space.h"

namespace paramo {
namespace {

struct NoAutomaticRecovery final : rocksdb::EventListener {
  void OnErrorRecoveryBegin(rocksdb::BackgroundErrorReason /*reason*/,
                            rocksdb::Status /*error*/,
                            bool* auto_recovery) override {
    *auto_recovery = false;
  }
};

}  // namespace

SyncedDb::SyncedDb(std::string dir, std::string mark_path,
                   const rocksdb::Options& options)
    : dir_(std::move(dir)),
      options_(std::make_unique<rocksdb::Options>(options)),
      mark_(std::move(mark_path)) {
  options_->listeners.push_back(std::make_shared<NoAutomaticRecovery>());
}

SyncedDb::~SyncedDb() = default;

rocksdb::Status SyncedDb::Open() {
  PARAMO_RETURN_IF_ERROR(mark_.Verify(
      dir_, *options_, {{rocksdb::kDefaultColumnFamilyName, *options_}}));
  OpenedDb<rocksdb::DB, ROCKSDB_MAJOR> opened;
  PARAMO_RETURN_IF_ERROR(rocksdb::DB::Open(*options_, dir_, &opened.db));
  db_ = opened.Take();
  options_->create_if_missing = false;
  return rocksdb::Status::OK();
}

rocksdb::Status SyncedDb::Attach() {
  PARAMO_RETURN_IF_ERROR(mark_.Attach(*db_));
  ConvertRocksFormat(*db_, *db_->DefaultColumnFamily());
  return rocksdb::Status::OK();
}

rocksdb::Status SyncedDb::Write(rocksdb::WriteBatch& batch) {
  rocksdb::Status status;
  // The first error may come from an earlier background flush.
  for (int attempt = 0; attempt < 2; ++attempt) {
    if (failed_at_.has_value()) PARAMO_RETURN_IF_ERROR(Reopen());
    const rocksdb::SequenceNumber before = db_->GetLatestSequenceNumber();
    status = mark_.Write(batch);
    if (!IsRocksOutOfSpace(status)) break;
    failed_at_ = before;
  }
  return status;
}

rocksdb::Status SyncedDb::Reopen() {
  // Opening writes a table file. The failed database still serves reads.
  const uint64_t needed = 2 * options_->write_buffer_size;
  std::error_code ignored;  // Open reports the cause
  if (std::filesystem::space(dir_, ignored).available < needed ||
      !ReservedSpace(dir_).GrowTo(needed)) {
    return rocksdb::Status::NoSpace(dir_, "free space or raise the quota");
  }
  db_.reset();
  PARAMO_RETURN_IF_ERROR(Open());
  // Some file systems report a full disk only when a whole record is synced.
  if (db_->GetLatestSequenceNumber() != failed_at_) {
    return rocksdb::Status::IOError(
        dir_, "a failed write reached the disk; restart the process");
  }
  PARAMO_RETURN_IF_ERROR(mark_.Attach(*db_));
  failed_at_.reset();
  return rocksdb::Status::OK();
}

}  // namespace paramo
