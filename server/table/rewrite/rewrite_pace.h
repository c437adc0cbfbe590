// Decides how many unchanged rows a sweep writes again, so that the oldest runs
// become obsolete at an even pace. See docs/internals/storage.md.
#pragma once

#include <cstdint>
#include <span>

#include "common/base/ids.h"
#include "server/table/rewrite/generations.h"

namespace paramo {

// A pure state machine for one table shard. Threads: one at a time.
class RewritePace {
 public:
  // As they are once the sweep's changed rows are stored.
  struct Facts {
    std::span<const GenerationSize> generations;  // closed, oldest first
    uint64_t run_bytes = 0;                       // of all runs
    uint64_t live_bytes = 0;                      // of all current records
    uint64_t changed_bytes = 0;  // of the rows that changed or were deleted
    double room_ratio = 0;       // see RowStore::SetRoomRatio
  };

  RewritePace(TableId table, ShardId shard);

  // Returns the bytes of the oldest records to write. Call it once per sweep.
  uint64_t Plan(const Facts& facts);

 private:
  // A small generation is rewritten in one sweep, when the credit covers this
  // part of it. The part differs among table shards, so that they take turns.
  const double phase_;
  double credit_bytes_ = 0;  // negative after rewriting in advance
};

}  // namespace paramo
