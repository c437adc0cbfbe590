// The page store for the layers that do not fit in memory. Nothing in it
// outlives the process, because a restarted replica reads the versions again.
#pragma once

#include <memory>
#include <string>
#include <utility>

#include "absl/status/statusor.h"
#include "common/base/descriptor.h"
#include "common/store/pages/page_store.h"

namespace paramo::serving {

// Owns a locked folder, which it creates on first use. Replicas may share the
// parent directory. Threads: one.
class ScratchStore {
 public:
  // Removes the folders that killed replicas have left in `parent`.
  explicit ScratchStore(std::string parent);
  ~ScratchStore();
  ScratchStore(const ScratchStore&) = delete;
  ScratchStore& operator=(const ScratchStore&) = delete;

  // Errors: those of the disk
  absl::StatusOr<PageStore*> Open();
  void DeleteUnusedFiles();

 private:
  absl::Status CreateFolder();

  const std::string parent_;
  std::string folder_;
  Descriptor lock_;
  std::unique_ptr<PageStore> pages_;
};

}  // namespace paramo::serving
