// Decides when the data directory's disk counts as full, and holds a reserve of
// space that lets the server keep working from then on.
//
//            free < low mark, or ReportOutOfSpace: release the reserve
//   normal ------------------------------------------------------------> full
//          <------------------------------------------------------------
//            free >= reserve + high mark: take the reserve again
//
// A quota does not show in the free space. It makes the disk full when a write
// fails, and the guard then measures the room by allocating it. Copies, merges
// and reports keep to that measurement until the server's usage exceeds it.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <thread>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "common/base/mutex.h"
#include "common/base/reserved_space.h"
#include "server/store/disk/disk_meter.h"

namespace paramo {

struct DiskGuardOptions {
  std::string path;  // an existing directory
  // Called after each change of full(), one call at a time: by Open if the disk
  // is full already, and later by the guard's thread. May be null.
  std::function<void(bool full)> on_change;
  uint64_t limit_bytes = 0;  // of the directory's files; 0 means no limit
};

// Owned by the server. Its thread, "disk-guard", runs from Open until Stop. The
// reserve is an unlinked file, so copies of the directory do not contain it and
// it is freed when the process ends. Methods: any thread.
class DiskGuard {
 public:
  // Succeeds on a full disk too. Errors: of opening the directory.
  static absl::StatusOr<std::unique_ptr<DiskGuard>> Open(
      DiskGuardOptions options);
  ~DiskGuard();
  DiskGuard(const DiskGuard&) = delete;
  DiskGuard& operator=(const DiskGuard&) = delete;

  // Ends the calls of on_change and releases the reserve, for the last writes
  // of a shutdown. The other methods stay usable. Owner's thread only.
  void Stop();

  bool full() const { return full_.load(std::memory_order_relaxed); }

  // While full(): RESOURCE_EXHAUSTED with the directory, the free space and the
  // remedy.
  absl::Status Check() const;

  // As last measured, without the reserve.
  uint64_t free_bytes() const {
    return free_bytes_.load(std::memory_order_relaxed);
  }

  // The same, measured now. Cost: one system call.
  DiskSpace MeasureSpace() const { return Measure().expected; }

  // Whether a flush that writes `bytes` leaves the space that control records
  // need. May be true while full(), since a flush frees log.
  // Cost: one system call.
  bool MayWrite(uint64_t bytes) const;

  // The same for a merge. It may free nothing, because its inputs share files
  // with other runs, so it must not fill the disk. While full(), the store only
  // replaces files with smaller ones, which borrow half of the control space.
  bool MayMerge(uint64_t bytes) const;

  // The same for a part of an incoming copy, which also leaves the log room to
  // grow meanwhile.
  bool MayCopy(uint64_t bytes) const;

  // Whether a delete with `key_bytes` of keys may be logged on a full disk.
  // True while the deletes of the last half second, this one included, and
  // their tombstones fit as in MayWrite. Cost: one system call.
  bool AdmitDelete(uint64_t key_bytes);

  // A table is being dropped. Freeing its log and the files that it shares
  // takes small writes, so MayWrite lends them half of the control space until
  // the disk next becomes full.
  void NoteDrop() { dropped_.store(true, std::memory_order_relaxed); }

  // A write has failed with ENOSPC or EDQUOT. The disk becomes full() shortly,
  // and stays so for half a second after the last report. Does not block.
  void ReportOutOfSpace();

 private:
  struct Space : DiskMeter::Reading {
    // For the writes that free space, which may exceed the operator's limit.
    DiskSpace writable;
  };

  explicit DiskGuard(DiskGuardOptions options);
  Space Measure() const;
  Space Refresh();
  void Run();
  void Poll(bool reported);
  void BecomeFull(bool write_failed);
  void TryResume(const Space& space);
  bool Probe(uint64_t bytes);

  const DiskGuardOptions options_;
  DiskMeter meter_;
  std::thread thread_;

  // Written by the thread. Relaxed: they order no other memory.
  std::atomic<bool> full_ = false;
  std::atomic<bool> at_limit_ = false;
  std::atomic<uint64_t> free_bytes_ = 0;
  std::atomic<uint64_t> resume_bytes_ = 0;
  std::atomic<uint64_t> withheld_bytes_ = 0;  // free, but beyond a quota
  std::atomic<bool> dropped_ = false;         // also written by NoteDrop
  std::atomic<uint64_t> delete_bytes_ = 0;    // also written by AdmitDelete

  // The thread's, and the owner's while there is none.
  ReservedSpace reserve_;
  int polls_to_release_ = 0;    // until the rest of the reserve is released
  int polls_to_resume_ = 0;     // until the guard may resume
  int64_t polls_to_probe_ = 0;  // until it allocates space again
  int polls_to_admit_ = 0;      // until delete_bytes_ starts from 0 again

  Mutex mu_;
  CondVar wake_;
  bool reported_ ABSL_GUARDED_BY(mu_) = false;
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
};

}  // namespace paramo
