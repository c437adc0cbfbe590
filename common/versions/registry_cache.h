// The registry file that a reader has last downloaded.
#pragma once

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
  // Returns null unless it holds that file.
  std::shared_ptr<const RegistryFile> Find(const std::string& identity) const {
    const MutexLock lock(mu_);
    return identity == identity_ ? file_ : nullptr;
  }

  void Keep(std::string identity, const RegistryFile& file) {
    auto kept = std::make_shared<const RegistryFile>(file);
    const MutexLock lock(mu_);
    identity_ = std::move(identity);
    file_.swap(kept);
  }

 private:
  mutable Mutex mu_;
  std::string identity_ ABSL_GUARDED_BY(mu_);
  std::shared_ptr<const RegistryFile> file_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo::versions
