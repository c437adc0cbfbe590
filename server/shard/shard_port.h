// A shard's way out of its strand: log, peers, coordinator. The service makes
// one for each shard; tests make simpler ones.
#pragma once

#include <cstddef>
#include <functional>
#include <utility>
#include <vector>

#include "common/base/ids.h"
#include "server/replication/replica.h"
#include "server/store/row_fetch.h"

namespace paramo {

class ShardPort : public ReplicaEffects {
 public:
  // Whether a record of `bytes` more may come; asked before a push is taken.
  virtual bool HasRoom(size_t bytes) const = 0;
  // RESOURCE_EXHAUSTED, with the cause, while the disk is full.
  virtual absl::Status CheckDisk() const { return absl::OkStatus(); }
  // Whether a full disk takes a delete with `key_bytes` of keys.
  virtual bool AdmitDelete(size_t /*key_bytes*/) const { return false; }
  // Whether the log is too long to be kept for peers that are behind.
  virtual bool IsShortOfLog() const { return false; }
  // Records up to `lsn` are in the store, and no peer needs them.
  virtual void Release(Lsn lsn) = 0;
  // Reads evicted rows of the shard. `done` is called once, on another thread,
  // or never when the server stops.
  virtual void FetchRows(ColdTables rows,
                         std::function<void(FetchedRows)> done) = 0;
  // Runs `read` on a thread that may wait for the disk; never when the server
  // stops.
  virtual void ReadStore(std::function<void()> read) = 0;
  // Reserves `cpu_time` of the server's share for deleting evicted rows, and
  // returns how long that work must wait.
  virtual absl::Duration ReserveDeletion(absl::Duration /*cpu_time*/,
                                         absl::Duration /*now*/) {
    return absl::ZeroDuration();
  }
  // As ReadStore, for long work that does not read the disk.
  void RunInBackground(std::function<void()> work) {
    ReadStore(std::move(work));
  }
  // What is here of the shard is not to be used again: it is made anew at the
  // next start, from another replica.
  virtual void NoteStopped() = 0;
  // Forgets what the log and the store have of the shard.
  // Shard::Wiped follows, when the log has reported all it was given.
  virtual void Wipe() = 0;
  // The same for a copy that no configuration relies on. A crash meanwhile does
  // not end the server's incarnation.
  virtual void WipeLeftover() { Wipe(); }
};

}  // namespace paramo
