// How much of a shard the store has, and the sweep that stores the rest
// (shard_flush.cc).
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "server/replication/replica.h"
#include "server/shard/shard_tables.h"
#include "server/store/shard_flush.h"

namespace paramo {

// Threads: the shard's strand.
class FlushProgress {
 public:
  explicit FlushProgress(ShardTables& tables) : tables_(tables) {}

  // The store has the shard's state as of `lsn`, and no later record.
  void Reset(Lsn lsn);
  void RecordApplied(uint64_t log_bytes) { log_bytes_ += log_bytes; }

  Lsn stored_lsn() const { return stored_lsn_; }
  // The last unapplied record that was stored with the state, if any.
  const LogPosition& stored_tail() const { return stored_tail_; }
  uint64_t unstored_log_bytes() const { return log_bytes_; }
  size_t flushes_in_flight() const { return flushes_; }
  size_t rows_in_flight() const { return rows_in_flight_; }

  // A sweep collects every row that is dirty now, and last `state`, which is as
  // of `lsn` and includes the unapplied records up to `tail`.
  void BeginSweep(Lsn lsn, std::string state, const LogPosition& tail);
  bool sweeping() const { return sweeping_; }
  void CancelSweep() { sweeping_ = false; }
  void CollectSweep(size_t rows_max, ShardFlush& flush);
  // Collects dirty rows that are due for eviction, outside the sweep.
  void CollectLeaving(TableShard& table, TableShard::Part part, size_t rows_max,
                      ShardFlush& flush);

  // The result of one flush, without its bytes. Any thread may construct it.
  struct Outcome {
    Outcome(const ShardFlush& flush, bool was_stored);
    bool stored;
    std::optional<Lsn> state_lsn;  // set if a state was stored
    std::vector<std::pair<TableId, size_t>> tables;  // runs of rows
    size_t rows;
  };
  // Each Started is followed by one Finished or Discarded.
  void Started(const ShardFlush& flush);
  // Returns whether stored_lsn advanced.
  bool Finished(const Outcome& outcome);
  void Discarded(const Outcome& outcome);

  // `needed` is the oldest record that a peer lacks. Whether the log is kept
  // for a peer that has caught up since the last ReleasableLsn.
  bool PeerCaughtUp(Lsn needed) const {
    return !swept_.empty() && swept_.front().lsn < needed;
  }
  // The lsn up to which the log can be deleted. A peer that lacks more than
  // `shard_bytes` of log gets a checkpoint instead.
  // With `keep`, the log is kept however far the peer lags. A `shard_bytes` of
  // nullopt keeps nothing for peers.
  Lsn ReleasableLsn(Lsn needed, std::optional<uint64_t> shard_bytes,
                    bool keep = false);
  bool keeps_log_for_peers() const { return !swept_.empty(); }

  // Whether the last ReleasableLsn used `keep`.
  bool kept() const { return kept_; }

 private:
  struct Sweep {
    Lsn lsn = 0;
    uint64_t log_bytes = 0;
    LogPosition tail;
    std::string state;
    std::vector<TableId> tables;  // not yet collected
  };
  struct Swept {
    Lsn lsn;
    uint64_t log_bytes;
  };

  void EndSweep(ShardFlush& flush);

  ShardTables& tables_;
  Sweep sweep_;  // the current sweep, or the last one
  bool sweeping_ = false;
  Lsn stored_lsn_ = 0;
  LogPosition stored_tail_;
  uint64_t log_bytes_ = 0;  // of the records after stored_lsn_
  size_t flushes_ = 0;
  size_t rows_in_flight_ = 0;
  std::deque<Swept> swept_;  // stored sweeps whose records a peer may lack
  bool kept_ = false;
};

}  // namespace paramo
