// Keeps the splits of recent pulls, so that a push of the same keys need not
// deduplicate and route them again.
#pragma once

#include <cstdint>
#include <deque>
#include <memory>
#include <span>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "client/core/calls/split.h"
#include "common/base/ids.h"
#include "common/base/mutex.h"

namespace paramo::client {

// Holds up to four lists for each table that was pushed to, so a client that
// only pulls copies no keys. Threads: any.
class RecentSplits {
 public:
  // Shorter lists are split without allocating, and longer ones are not kept.
  static bool IsKept(size_t keys) {
    return keys > Split::kFewKeys && keys <= (size_t{1} << 18);
  }

  void NotePull(TableId table, std::span<const uint64_t> keys,
                std::shared_ptr<const Split> split);
  // Removes and returns the split of a pull of exactly these keys, or null.
  std::shared_ptr<const Split> TakeForPush(TableId table,
                                           std::span<const uint64_t> keys);

 private:
  struct Pulled {
    std::vector<uint64_t> keys;
    std::shared_ptr<const Split> split;
  };

  Mutex mu_;
  absl::flat_hash_map<TableId, std::deque<Pulled>> tables_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo::client
