// Keeps a RocksDB database that is written only by ingestion usable after its
// disk was full.
#pragma once

#include <atomic>

#include <rocksdb/db.h>
#include <rocksdb/listener.h>
#include <rocksdb/version.h>

#include "absl/functional/function_ref.h"
#include "common/rocks/out_of_space.h"

namespace paramo {

// RocksDB 7.8 stops the database when a write to its MANIFEST finds no space.
// Neither DB::Resume nor the automatic recovery undoes that completely, and the
// next ingestion aborts the process. This listener therefore clears the error
// before it takes effect. The failed operation still reports it, and the next
// change starts a new MANIFEST.
//
// Threads: any.
class FullDiskListener final : public rocksdb::EventListener {
 public:
  void OnBackgroundError(rocksdb::BackgroundErrorReason reason,
                         rocksdb::Status* error) override {
    if (!IsRocksOutOfSpace(*error)) return;
    *error = rocksdb::Status::OK();
    if (reason == rocksdb::BackgroundErrorReason::kManifestWrite ||
        reason == rocksdb::BackgroundErrorReason::kManifestWriteNoWAL) {
      ++manifest_failures_;
    }
  }

  // Runs `change`, which writes the MANIFEST. Before RocksDB 8.9, each failed
  // write suspends file deletions once, because the MANIFEST's content is then
  // unknown; a later successful write ends those suspensions.
  rocksdb::Status Change(rocksdb::DB& db,
                         absl::FunctionRef<rocksdb::Status()> change) {
    int failures = manifest_failures_.exchange(0);
    rocksdb::Status status = change();
    for (; status.ok() && failures > 0; --failures) ResumeDeletions(db);
    manifest_failures_ += failures;
    return status;
  }

 private:
  static void ResumeDeletions([[maybe_unused]] rocksdb::DB& db) {
#if ROCKSDB_MAJOR * 100 + ROCKSDB_MINOR < 809
    db.EnableFileDeletions(/*force=*/false).PermitUncheckedError();
#endif
  }

  std::atomic<int> manifest_failures_{0};  // sequentially consistent
};

}  // namespace paramo
