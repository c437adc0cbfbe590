// Reads the registries of published models on demand, so an unwatched dashboard
// sends no requests to their stores.
#pragma once

#include <map>
#include <memory>
#include <string>

#include "common/base/mutex.h"
#include "common/blob/interruptible_store.h"
#include "common/blob/store_locations.h"

namespace paramo {
namespace v1 {
class PublishedModels;
class StoredSnapshots;
}  // namespace v1

// Each registry is read by one thread at a time, so a store that hangs delays
// neither the page nor other models. The destructor abandons such reads.
// Threads: any.
class VersionPoller {
 public:
  explicit VersionPoller(StoreLocations locations);
  ~VersionPoller();

  // Returns what was last read from the version stores of `history`, and starts
  // to read those whose last read is some seconds old. Never waits for a store.
  v1::PublishedModels Poll(const v1::StoredSnapshots& history);

 private:
  struct Source;

  void Read(const std::string& url, Source& source);

  const StoreLocations locations_;
  const StoreInterrupter interrupter_;

  Mutex mu_;
  // By URL. Last, because a source joins its thread.
  std::map<std::string, std::unique_ptr<Source>> sources_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
