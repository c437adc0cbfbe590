// The registry file that a reader has last downloaded, with and without its
// archive.
#pragma once

#include <array>
#include <memory>
#include <string>
#include <utility>

#include "common/base/mutex.h"
#include "common/versions/registry_file.h"

namespace paramo::versions {

// `identity` must change whenever the file's contents do. A file is shared with
// the readers that are copying it. Threads: any.
class RegistryCache {
 public:
  enum Extent { kRecent, kFull };

  // Returns null unless it holds that file.
  std::shared_ptr<const RegistryFile> Find(const std::string& identity,
                                           Extent extent) const {
    const MutexLock lock(mu_);
    return identity == identity_ ? files_[extent] : nullptr;
  }

  void Keep(const std::string& identity, Extent extent,
            const RegistryFile& file) {
    auto kept = std::make_shared<const RegistryFile>(file);
    const MutexLock lock(mu_);
    if (std::exchange(identity_, identity) != identity) files_ = {};
    files_[extent].swap(kept);
  }

 private:
  mutable Mutex mu_;
  std::string identity_ ABSL_GUARDED_BY(mu_);
  std::array<std::shared_ptr<const RegistryFile>, 2> files_
      ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo::versions
