// Decides what is merged, from the sizes of runs and files alone. It does no
// I/O. docs/internals/storage.md explains the thresholds.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <set>
#include <span>
#include <utility>
#include <vector>

#include "server/store/shard_flush.h"

namespace paramo {

using TableShardId = std::pair<ShardId, TableId>;

// Runs [begin, end) of a list. Empty if no merge is due.
struct MergeRange {
  size_t begin = 0;
  size_t end = 0;

  bool empty() const { return begin == end; }
};

// Two kinds of merges keep the tables with evicted rows in shape:
//
// - A *small merge* joins about eight neighbouring runs of one table shard, if
//   the result is five times the largest of them. It bounds the number of runs.
// - A *full merge* joins all runs of a table shard, and so removes its outdated
//   rows. The table shards take turns, at the pace that keeps all runs together
//   at 1.5 times the size of the rows. A table shard then reaches about twice
//   its size before its turn, so a merge frees as much as it writes.
//
// A resident table is never read, and its sweeps replace its oldest runs. Only
// its small runs are merged. Threads: one at a time.
class MergePolicy {
 public:
  // Pushes are paced once the runs take this multiple of the rows' size.
  static constexpr double kPacedRatio = 1.75;

  struct Runs {
    std::vector<uint64_t> bytes;  // of those that may be merged, oldest first
    uint64_t merging_bytes = 0;   // of older ones, up to a merge in progress
    TableUse use;
  };
  void Set(TableShardId id, Runs runs);
  void Remove(TableShardId id);

  // While this is set, a table shard is merged at 1.2 times its size, and files
  // are emptied sooner.
  void SetShortOfSpace(bool is_short);

  struct Merge {
    TableShardId id;
    MergeRange range;  // of Runs::bytes
  };
  // Returns the merges for one file, and passes the turn on. Their inputs take
  // at most `room_bytes`, and at most `bytes_max` unless there is only one.
  std::vector<Merge> Choose(uint64_t bytes_max, uint64_t room_bytes);

  struct File {
    uint64_t id = 0;
    uint64_t bytes = 0;
    uint64_t live_bytes = 0;  // of its runs that are still in use
  };
  struct MoveLimits {
    uint64_t run_bytes = 0;    // of the whole store
    uint64_t waste_bytes = 0;  // tolerated beyond a quarter of run_bytes
    uint64_t bytes_max = 0;    // these two are as for Choose
    uint64_t room_bytes = 0;
  };
  // Returns the mostly obsolete files whose live runs should be moved out.
  std::set<uint64_t> ChooseFilesToEmpty(std::span<const File> files,
                                        const MoveLimits& limits) const;

  // How far merging is behind: 0 while it keeps up, and 1 once a table shard
  // has 44 runs, or all runs take 2.25 times the size of the rows.
  double debt() const;

  // The current rows of the tables that are not resident.
  uint64_t live_bytes() const { return live_bytes_; }
  uint64_t live_records() const { return live_records_; }

 private:
  class Selection;

  void Count(TableShardId id, const Runs& runs, int sign);
  MergeRange ChooseRange(TableShardId id, const Runs& runs) const;
  void SelectDue(Selection& selection) const;
  void SelectTurns(Selection& selection);
  double DebtOfRuns() const;
  double DebtOfSpace() const;

  std::map<TableShardId, Runs> runs_;
  // The table shards that need a merge now, whose turn it is or not.
  std::map<TableShardId, MergeRange> due_;
  TableShardId last_turn_;
  bool is_short_of_space_ = false;

  // Sums over the table shards that are not resident.
  std::map<size_t, size_t> run_counts_;  // how many have each number of runs
  uint64_t run_bytes_ = 0;
  uint64_t live_bytes_ = 0;
  uint64_t live_records_ = 0;
  uint64_t outdated_bytes_ = 0;  // that a full merge could remove now
};

}  // namespace paramo
