// A worker's copy of the uses of the keys in the shares that it trains.
#pragma once

#include <cstdint>
#include <memory>
#include <mutex>
#include <span>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "worker/data/uses/uses_index.h"
#include "worker/step/uses/use_lists.h"

namespace paramo {

// Downloads the lists of a share when a batch first needs them.
// Errors: those of UseLists and UsesIndex. Threads: any.
class ShareUses {
 public:
  // `lists` are complete, and `share_ends` comes from FindShareEnds.
  ShareUses(UseLists lists, UsePlan plan, std::vector<uint64_t> share_ends,
            std::string cache_dir);

  // Downloads the share now, if the job has such a share.
  absl::Status Preload(size_t share);

  // Returns the uses of `keys`, which occur in the training `examples`.
  absl::Status Find(std::span<const uint64_t> examples,
                    std::span<const uint64_t> keys, std::vector<KeyUses>& uses);

 private:
  absl::StatusOr<const UsesIndex*> Load(uint32_t share);

  const UseLists lists_;
  const UsePlan plan_;
  const std::vector<uint64_t> share_ends_;
  const std::string cache_dir_;

  std::mutex mutex_;  // held during a download, so that there is only one
  std::vector<std::unique_ptr<const UsesIndex>> indexes_;  // by share
};

}  // namespace paramo
