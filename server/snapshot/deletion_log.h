// The recent deletions of a table shard, for incremental snapshots.
#pragma once

#include <cstddef>
#include <memory>
#include <utility>
#include <vector>

#include "common/base/sort_by_key.h"
#include "server/snapshot/table_capture.h"

namespace paramo {

// A queue in order of lsn. Copies share the full chunks, so a cut copies the
// queue quickly and its writer sorts the keys. Threads: one for each copy.
class DeletionLog {
 public:
  size_t size() const {
    return full_.size() * kChunkSize + newest_.size() - forgotten_;
  }

  void Add(Key key, Lsn lsn) {
    newest_.push_back({key, lsn});
    if (newest_.size() < kChunkSize) return;
    full_.push_back(std::make_shared<const Chunk>(std::exchange(newest_, {})));
  }

  // Returns the lsn of that deletion. Needs size() > 0.
  Lsn ForgetOldest() {
    const Lsn lsn = At(0).lsn;
    if (++forgotten_ == kChunkSize) {
      full_.erase(full_.begin());
      forgotten_ = 0;
    }
    return lsn;
  }

  // Sorted and distinct. A key may have been created again.
  std::vector<Key> ListKeys(LsnRange range) const {
    std::vector<Key> keys;
    for (size_t i = 0; i < size(); ++i) {
      if (range.Contains(At(i).lsn)) keys.push_back(At(i).key);
    }
    SortDistinct(keys);
    return keys;
  }

 private:
  struct Deletion {
    Key key;
    Lsn lsn;
  };
  using Chunk = std::vector<Deletion>;
  static constexpr size_t kChunkSize = 1024;

  const Deletion& At(size_t index) const {
    const size_t chunk = (forgotten_ + index) / kChunkSize;
    return (chunk < full_.size() ? *full_[chunk]
                                 : newest_)[(forgotten_ + index) % kChunkSize];
  }

  std::vector<std::shared_ptr<const Chunk>> full_;
  Chunk newest_;
  size_t forgotten_ = 0;  // at the start of the first chunk
};

}  // namespace paramo
