// Hides the rows of a loaded version whose keys were erased after its cut.
// See docs/internals/erasure.md.
#pragma once

#include <atomic>
#include <memory>
#include <vector>

#include "absl/status/statusor.h"
#include "common/base/mutex.h"
#include "common/snapshot/erasures/collector.h"

namespace paramo::serving {

// The erased keys of one table of one version. Threads: any.
class HiddenKeys {
 public:
  // Returns null if there are none.
  std::shared_ptr<const erasure::ErasedKeySet> Get() const {
    return has_keys_.load(std::memory_order_acquire) ? keys_.load() : nullptr;
  }

 private:
  friend class ServedErasures;

  std::vector<erasure::Collector> collectors_;  // under ServedErasures::mu_
  // Released after the first keys_, so that other lookups take no reference.
  std::atomic<bool> has_keys_{false};
  // Shared with the requests in progress.
  std::atomic<std::shared_ptr<const erasure::ErasedKeySet>> keys_;
};

// Follows the erasure logs in the store of a model's versions.
// Errors: those of the store; DATA_LOSS if a needed run is damaged
// Threads: any. Every method blocks on I/O.
class ServedErasures {
 public:
  explicit ServedErasures(BlobStore& store) : runs_(store) {}

  // Returns the present keys of each table, in the manifest's order. Refresh
  // updates them as long as they are in use.
  absl::StatusOr<std::vector<std::shared_ptr<const HiddenKeys>>> Follow(
      const v1::Manifest& manifest);

  // Cost: one listing, and the reading of new runs.
  absl::Status Refresh();

 private:
  absl::Status Update(HiddenKeys& table) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  Mutex mu_;  // held during I/O; no request takes it
  erasure::StoreRuns runs_ ABSL_GUARDED_BY(mu_);
  std::vector<std::weak_ptr<HiddenKeys>> tables_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo::serving
