// What a RowVersions points to.
#pragma once

#include <algorithm>
#include <optional>
#include <vector>

#include "common/base/ids.h"
#include "common/base/mutex.h"

namespace paramo::client {

// For each shard, the oldest state from which a response has written rows into
// some buffers. Shared by a RowVersions and by calls in flight. Threads: any.
class ShardVersions {
 public:
  void Note(ShardId shard, HistoryId history, Epoch epoch, Lsn lsn) {
    MutexLock lock(mu_);
    if (shard >= shards_.size()) shards_.resize(shard + 1);
    std::optional<Version>& oldest = shards_[shard];
    if (!oldest.has_value()) oldest = Version{history, epoch, lsn, false};
    oldest->is_mixed |= oldest->history != history || oldest->epoch != epoch;
    if (lsn < oldest->lsn) oldest->lsn = lsn;
  }

  // Empty unless all of the shard's rows came from this history and epoch.
  std::optional<Lsn> OldestIn(ShardId shard, HistoryId history, Epoch epoch) {
    MutexLock lock(mu_);
    if (shard >= shards_.size() || !shards_[shard].has_value()) return {};
    const Version& oldest = *shards_[shard];
    if (oldest.is_mixed || oldest.history != history || oldest.epoch != epoch) {
      return {};
    }
    return oldest.lsn;
  }

  // Whether both have noted the same shards, each in one and the same state.
  bool Matches(ShardVersions& other) {
    const std::vector<std::optional<Version>> own = Copy();
    const auto is_mixed = [](const std::optional<Version>& version) {
      return version.has_value() && version->is_mixed;
    };
    return !own.empty() && std::ranges::none_of(own, is_mixed) &&
           own == other.Copy();
  }

 private:
  struct Version {
    HistoryId history;
    Epoch epoch;
    Lsn lsn;
    bool is_mixed;  // LSNs of different epochs cannot be compared

    friend bool operator==(const Version&, const Version&) = default;
  };

  std::vector<std::optional<Version>> Copy() {
    MutexLock lock(mu_);
    return shards_;
  }

  Mutex mu_;
  std::vector<std::optional<Version>> shards_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo::client
