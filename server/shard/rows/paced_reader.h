// Paces the search of the store for rows to delete. At full speed it would keep
// some strand busy at all times, and a request waits for all of its shards.
#pragma once

#include <functional>
#include <optional>
#include <utility>

#include "common/clock/clock.h"
#include "server/shard/shard_port.h"
#include "server/table/table_shard.h"

namespace paramo {

// The most keys of one delete record. Evicted rows are loaded to be deleted,
// and later records wait for that.
size_t DeletionBatchRows(const TableShard& table);

// The readers of all shards of a server take turns, one batch at a time.
// Threads: the shard's strand.
class PacedReader {
 public:
  PacedReader(ShardPort& port, const Clock& clock)
      : port_(port), clock_(clock) {}

  // Returns whether the next batch of `table` may be read. The first call
  // reserves a turn, and the call that returns true uses it up.
  bool TryTakeTurn(const TableShard& table);
  // Runs `read` on a thread that may wait for the disk.
  void Read(std::function<void()> read) { port_.ReadStore(std::move(read)); }

 private:
  ShardPort& port_;
  const Clock& clock_;
  std::optional<absl::Duration> turn_at_;
};

}  // namespace paramo
