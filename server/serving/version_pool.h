// The versions that a replica has loaded or is loading.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <thread>
#include <vector>

#include "client/loading/version_loader.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"

namespace paramo::serving {

// Beyond this count, the least recently used version loses its grace period.
inline constexpr size_t kLoadedVersionsMax = 16;
// Limits the versions that requests wait for.
inline constexpr size_t kPendingVersionsMax = 16;

// Owns two threads that load and free versions. One loads only the version that
// is to become current, so that no other load can delay a switch.
//
// Invariants:
// 1. The current version stays loaded.
// 2. Any other version stays for the grace period after its last use.
// 3. No request waits for the loading or freeing of another version, unless its
//    own version has yet to be loaded.
//
// Threads: any.
class VersionPool {
 public:
  VersionPool(VersionLoader& loader, absl::Duration grace, const Clock& clock,
              MetricsRegistry& metrics);
  ~VersionPool();

  // Starts loading the version if needed, and waits up to `wait` for it.
  // Returns null if it is still loading.
  // Errors: those of a recent VersionLoader::Load
  //         RESOURCE_EXHAUSTED  kPendingVersionsMax
  absl::StatusOr<VersionPtr> Get(uint64_t number, absl::Duration wait);
  // Starts loading the version that is to become current, and does not wait. It
  // is kept, or its load continues, until a call names another version.
  absl::StatusOr<VersionPtr> Prepare(uint64_t number);
  // Makes the version that Prepare has just returned current.
  void SwitchToPrepared();

  // Renews the grace period of the version, if it is loaded.
  void Keep(uint64_t number);

  // Hides the rows that were erased since the last call, in all versions.
  absl::Status RefreshErasures() { return loader_.erasures().Refresh(); }

  uint64_t prepared() const;
  VersionPtr current() const;  // null before the first switch
  // Returns null unless the version is loaded. 0 stands for the current one.
  VersionPtr Find(uint64_t number) const;
  std::vector<uint64_t> ListLoaded() const;

 private:
  enum class LoadKind { kPrepared, kOther };

  struct Slot {
    VersionPtr version;
    absl::Status error;  // of the last load
    bool is_loading = false;
    absl::Duration used_at;
    absl::Duration retry_at = -absl::InfiniteDuration();
  };

  Slot& Use(uint64_t number) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool IsUnused(uint64_t number, absl::Duration time) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Run(LoadKind kind);
  // Returns 0 if there is nothing to load.
  uint64_t ChooseNext(LoadKind kind) const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Load(LoadKind kind, uint64_t number, VersionPtr& unfinished);
  bool IsAbandoned(LoadKind kind, uint64_t number) const;
  void DropUnused();

  VersionLoader& loader_;
  const absl::Duration grace_;
  const Clock& clock_;
  Histogram& load_time_;
  Counter& load_failures_;

  mutable Mutex mu_;
  CondVar changed_;
  std::map<uint64_t, Slot> slots_ ABSL_GUARDED_BY(mu_);
  uint64_t current_ ABSL_GUARDED_BY(mu_) = 0;
  uint64_t prepared_ ABSL_GUARDED_BY(mu_) = 0;
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
  std::thread prepared_thread_;
  std::thread other_thread_;
};

}  // namespace paramo::serving
