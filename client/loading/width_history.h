// The widths that a model's tables have had among its versions. A search that
// states no `dim` is split into queries by the table's width, which is right
// only if the client cannot have meant another.
#pragma once

#include <atomic>
#include <cstdint>
#include <map>
#include <set>
#include <string>

#include "client/loading/loaded_version.h"
#include "common/base/mutex.h"
#include "common/versions/registry.h"

namespace paramo::serving {

// Reads the store on demand, so searches that state `dim` cost nothing. It
// remembers the versions that retention deletes afterwards. Threads: any.
class WidthHistory {
 public:
  // `registry` must outlive it.
  WidthHistory(const versions::Registry& registry, std::string model);

  // Makes the next check look for new versions. It does not block.
  void MarkOutdated() { is_outdated_ = true; }

  // `table` belongs to `version`.
  // Errors: INVALID_ARGUMENT  another version has it with another width
  //         those of Registry::Fetch and model::ReadSavedVersion
  // Cost:   after MarkOutdated or for a new version, Registry::Fetch and one
  //         ReadSavedVersion for each new set of shapes.
  absl::Status CheckUnchanged(const LoadedVersion& version,
                              const LayeredTable& table);

 private:
  absl::Status ReadNewVersions() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  absl::Status ReadWidths(const versions::Version& version)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  absl::Status CheckName(const std::string& name, uint32_t dim) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  const versions::Registry& registry_;
  const std::string model_;
  std::atomic<bool> is_outdated_ = true;  // cleared only under mu_

  // Held while the store is read, because every other check needs the result.
  Mutex mu_;
  uint64_t last_read_ ABSL_GUARDED_BY(mu_) = 0;  // a version's number
  std::set<uint64_t> shapes_hashes_ ABSL_GUARDED_BY(mu_);
  // By the name of a table or an entry: each width, and a version that has it.
  std::map<std::string, std::map<uint32_t, uint64_t>> widths_
      ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo::serving
