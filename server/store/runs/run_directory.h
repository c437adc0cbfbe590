// The runs of all table shards of a store, in memory.
#pragma once

#include <atomic>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <utility>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/functional/function_ref.h"
#include "common/base/ids.h"
#include "common/base/mutex.h"
#include "common/store/runs/run.h"
#include "common/store/runs/run_writer.h"
#include "server/store/runs/merge_policy.h"
#include "server/store/shard_flush.h"

namespace paramo {

// With the offsets in its pages and the framing of RocksDB's blocks.
uint64_t DiskBytes(const RunExtent& extent);

// Of all shards in the store.
struct StoredTableSize {
  TableId table = 0;  // 0: none
  uint64_t bytes = 0;
};

// Consecutive runs of one table shard that are to become one run.
struct MergeTask {
  TableShardId id;
  std::vector<Run> inputs;
  bool includes_oldest = false;  // so tombstones can be dropped
  bool resident = false;
  // If set, all runs of the table shard. Records that they make obsolete are
  // left out of the one input.
  std::shared_ptr<const RunSet> pruned_by = nullptr;
  // The result is kept although sweeps remove the oldest inputs meanwhile.
  // During training they do so too often for a long merge to end in between.
  bool outlasts_sweeps = false;

  uint64_t input_bytes() const;
};

// Keeps the runs' indexes within a memory budget, and hands out the merges that
// the MergePolicy chooses. It does no I/O.
// Threads: any; the store serializes calls of Set and FitIndexes.
class RunDirectory {
 public:
  explicit RunDirectory(uint64_t index_bytes_max)
      : index_bytes_max_(index_bytes_max) {}

  // Never null.
  std::shared_ptr<const RunSet> Get(TableShardId id) const;
  std::vector<TableShardId> List() const;

  // Without a set, the table shard is removed.
  void Set(TableShardId id, std::optional<RunSet> set);
  void SetUse(TableShardId id, TableUse use);

  // For a new run of at most `records`, of a table shard that has
  // `all_records`.
  RunDensity DensityFor(uint64_t records, uint64_t all_records) const;

  // Halves the largest filters until the indexes fit their budget.
  void FitIndexes();

  // Claims merges or moves of runs; see MergePolicy::MoveLimits.
  std::vector<MergeTask> ClaimMerges(uint64_t bytes_max, uint64_t waste_bytes,
                                     uint64_t room_bytes);
  void SetShortOfSpace(bool is_short);
  // The files that probably have obsolete records, oldest first.
  std::vector<uint64_t> FilesToPrune() const;
  // Claims each run of the file for pruning, or none if one is unavailable.
  std::vector<MergeTask> ClaimFile(uint64_t file);
  // Claims the chosen runs, with neighbours in one task. Returns nothing while
  // a merge is in the way.
  using RunChoice = absl::FunctionRef<bool(TableShardId, const Run&)>;
  std::optional<std::vector<MergeTask>> ClaimRuns(RunChoice chosen);
  void ReleaseMerge(const MergeTask& task);

  // The run and older ones are not merged again, and their table shard counts
  // as damaged until they are removed. Returns nullopt if no table shard has
  // the run.
  std::optional<TableShardId> MarkDamaged(const RunExtent& run);
  std::set<TableShardId> damaged() const;
  // Whether damaged() has an element; takes no lock.
  bool has_damage() const {
    return has_damage_.load(std::memory_order_relaxed);
  }

  struct Totals {
    uint64_t runs = 0;
    uint64_t records = 0;
    uint64_t run_bytes = 0;
    uint64_t index_bytes = 0;
    // What the indexes of the tables with evicted rows would take if merges
    // were so far behind that pushes are paced.
    uint64_t index_bytes_needed = 0;
  };
  Totals totals() const;
  StoredTableSize LargestTable() const;
  double merge_debt() const;

 private:
  struct Entry {
    std::shared_ptr<const RunSet> set;
    std::optional<TableUse> use;  // no merges while it is unknown
    uint64_t damaged_up_to = 0;   // a sequence number
  };
  struct FileUse {
    uint64_t bytes = 0;
    uint64_t live_bytes = 0;
  };

  void SetDamaged(TableShardId id, bool damaged)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Count(TableId table, const RunSet& set, int sign)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  std::span<const Run> FreeRuns(TableShardId id, const Entry& entry) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Review(TableShardId id) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Claim(std::span<const MergeTask> tasks)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  std::vector<MergeTask> PlanMoves(const MergePolicy::MoveLimits& limits) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  uint64_t PageBytes() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  const uint64_t index_bytes_max_;
  const std::shared_ptr<const RunSet> empty_ = std::make_shared<RunSet>();

  mutable Mutex mu_;
  absl::flat_hash_map<TableShardId, Entry> entries_ ABSL_GUARDED_BY(mu_);
  std::map<uint64_t, FileUse> files_ ABSL_GUARDED_BY(mu_);
  MergePolicy policy_ ABSL_GUARDED_BY(mu_);
  // For each claimed merge, the sequence number of its newest input.
  std::multiset<std::pair<TableShardId, uint64_t>> claimed_
      ABSL_GUARDED_BY(mu_);
  Totals totals_ ABSL_GUARDED_BY(mu_);
  absl::flat_hash_map<TableId, uint64_t> table_bytes_ ABSL_GUARDED_BY(mu_);
  std::set<TableShardId> damaged_ ABSL_GUARDED_BY(mu_);
  std::atomic<bool> has_damage_{false};  // written under mu_; relaxed
};

}  // namespace paramo
