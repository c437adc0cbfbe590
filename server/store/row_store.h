// Rows and per-shard state at rest: RocksDB in <data directory>/rows. Step 8
// of the data path, always off the path of a push.
//
// Each flush adds one sorted run to each table shard that it has rows of. Runs
// become obsolete when sweeps have written their rows again, or by a merge. See
// docs/adr/0022-rows-are-stored-in-runs-of-pages.md.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/base/ids.h"
#include "common/base/mutex.h"
#include "common/store/pages/page_store.h"
#include "common/store/runs/run.h"
#include "server/store/disk/space_claims.h"
#include "server/store/runs/run_directory.h"
#include "server/store/shard_flush.h"

namespace paramo {

struct RowStoreOptions {
  // Makes the store when it is not there. Not for a server that has been one
  // before: its rows would be taken for gone.
  bool create = true;
  // Memory for the runs' filters and page indexes. With less than about 2 bytes
  // per row, more lookups of new keys have to read the disk.
  uint64_t index_bytes_max = uint64_t{1} << 30;
  PageReadOptions reads = {};
};

struct RowStoreStats {
  uint64_t runs = 0;
  uint64_t run_bytes = 0;
  uint64_t records = 0;  // in all runs, so a row may count several times
  uint64_t index_bytes = 0;
  uint64_t index_bytes_needed = 0;  // see RunDirectory::Totals
  uint64_t ingests = 0;  // since open, as are the following
  uint64_t rows_ingested = 0;
  uint64_t bytes_ingested = 0;  // of row records
  uint64_t bytes_merged = 0;    // written by merges
};

// Owned by the server, opened after DataDir and closed (destroyed) before
// main returns: RocksDB's own statics must outlive it.
//
// Invariants
//   1. A batch is stored whole or not at all, rows and states together.
//   2. Of several records of one row in a batch, the highest lsn is stored. A
//      later batch overrides an earlier one.
//   3. Every page is read by its number and checked, so a lost or damaged row
//      is an error and is never taken for a key that was not stored.
//   4. A merge changes nothing that a reader can see.
//
// Threads: any. Writes to one shard must not overlap each other.
class RowStore {
 public:
  // Errors: DATA_LOSS            damaged or missing files; lost writes
  //         FAILED_PRECONDITION  not a row store; not there; open elsewhere
  //         RESOURCE_EXHAUSTED   disk full
  //         UNAVAILABLE          the disk; permissions
  static absl::StatusOr<std::unique_ptr<RowStore>> Open(
      const std::string& data_dir, const RowStoreOptions& options);
  ~RowStore();
  RowStore(const RowStore&) = delete;
  RowStore& operator=(const RowStore&) = delete;

  // If release 0.1.0 or 0.2.0 wrote the store, or some of its run lists are
  // damaged, it supports only ScanShard and LoadState. What those can read has
  // to be copied into a new store.
  bool needs_migration() const { return pages_->has_row_layout(); }
  const absl::Status& damage() const { return damage_; }

  // ---- Writing --------------------------------------------------------------

  enum class Pace {
    kPolite,   // what else writes to the disk comes first
    kHurried,  // the batch takes as much of the disk as it can
  };

  // Stores the batch durably. Blocks on the disk.
  //
  // Effects: all or nothing; after an error the rows are as they were.
  // Errors:  RESOURCE_EXHAUSTED  disk full; others of the disk
  // Cost:    10 ms per call, and a sort of the keys.
  absl::Status Ingest(const FlushBatch& batch, Pace pace = Pace::kPolite);

  // The rows of a shard that is being copied. They stay invisible until
  // ReplaceShard, and are deleted if that never comes.
  using Staged = std::map<TableId, RunSet>;
  absl::Status Stage(const ShardFlush& rows, Staged& staged);

  // Flushes and merges claim their space here. So should a caller of Stage.
  SpaceClaims& space_claims() { return space_claims_; }

  // Replaces all rows and the state of the shard, atomically.
  absl::Status ReplaceShard(ShardId shard, const Staged& staged,
                            absl::string_view state);

  // Each deletes rows atomically and may be repeated.
  absl::Status DropTable(TableId table);
  absl::Status DropShard(ShardId shard);  // and its state
  absl::Status DropWhere(absl::FunctionRef<bool(TableId, ShardId)> matches);

  // A table shard is merged only after this, or after a flush that says it.
  void SetUse(TableId table, ShardId shard, TableUse use) {
    directory_.SetUse({shard, table}, use);
  }

  struct MergeLimits {
    // Obsolete bytes that may stay in files that also hold live runs.
    uint64_t waste_bytes = 0;
    // Whether the disk has room for a file of this size. May be null.
    std::function<bool(uint64_t bytes)> may_write;
    const std::atomic<bool>* cancelled = nullptr;
  };

  // Does the most urgent merges, about 64 MiB or one large one. Returns false
  // if none is due or the disk is full. Several threads may merge at once.
  //
  // Errors: DATA_LOSS           a run is damaged; from then on only newer runs
  //                             of its table shard are merged
  //         RESOURCE_EXHAUSTED  the disk has room for none of the merges, or
  //                             has become full
  //         CANCELLED; others of the disk
  absl::StatusOr<bool> MergeSome(const MergeLimits& limits);

  // Frees space with the least room: rewrites one file at a time without its
  // deleted and overwritten records, if the disk has room for the rest of it.
  // Returns whether a file was rewritten. Errors: as MergeSome
  // Cost: reads every table shard that has obsolete records.
  absl::StatusOr<bool> Reclaim(const MergeLimits& limits);

  // Moves the chosen runs into a new file, and merges those that are
  // neighbours. Returns false, having done nothing, while another merge has one
  // of their table shards or the disk's room. Errors: as MergeSome
  absl::StatusOr<bool> Rewrite(RunDirectory::RunChoice chosen,
                               const MergeLimits& limits);

  // See PageStore::CompactEntries. A shard's state has the gradients of its
  // open rounds.
  absl::Status CompactStates() { return pages_->CompactEntries(); }

  // While this is set, only Reclaim rewrites runs, and sweeps write only
  // the rows that have changed.
  void SetDiskFull(bool full) {
    disk_full_.store(full, std::memory_order_relaxed);
  }
  bool disk_full() const { return disk_full_.load(std::memory_order_relaxed); }

  // While this is set, merges tolerate less obsolete data in the files.
  void SetShortOfSpace(bool is_short) { directory_.SetShortOfSpace(is_short); }

  // The multiple of their size that the disk can give to the stored rows.
  void SetRoomRatio(double ratio) {
    room_ratio_.store(ratio, std::memory_order_relaxed);
  }
  double room_ratio() const {
    return room_ratio_.load(std::memory_order_relaxed);
  }

  // From 0 while merging keeps up, to 1.
  double merge_debt() const { return directory_.merge_debt(); }

  // ---- Reading --------------------------------------------------------------

  // The current runs, for a RunCursor or FindRecords on pages(). Never null,
  // and never waits for the disk.
  std::shared_ptr<const RunSet> Runs(TableId table, ShardId shard) const {
    return directory_.Get({shard, table});
  }
  const PageStore& pages() const { return *pages_; }
  void SetCacheBytes(uint64_t bytes) { pages_->SetCacheBytes(bytes); }

  // Calls `visit` with every record of one shard of a table, in key order, as
  // of the start of the scan. Stops at, and returns, the first error.
  using Visit = absl::FunctionRef<absl::Status(absl::string_view record)>;
  absl::Status ScanShard(TableId table, ShardId shard, Visit visit) const;
  absl::Status ScanRuns(const RunSet& set, Visit visit) const;

  // ScanRuns that also gives the sequence number of each record's run.
  using VisitLoaded = absl::FunctionRef<absl::Status(absl::string_view record,
                                                     uint64_t sequence)>;
  absl::Status LoadRuns(const RunSet& set, VisitLoaded visit) const;

  // LoadRuns that also builds the indexes that lookups need. Call it once for
  // each table shard after Open, before writing to that.
  absl::Status LoadTable(TableId table, ShardId shard, VisitLoaded visit);

  // The shard's non-row state as last ingested; nullopt if there is none.
  absl::StatusOr<std::optional<std::string>> LoadState(ShardId shard) const;

  // One more than the highest shard that has a state; 0 if none has.
  absl::StatusOr<uint32_t> CountStoredShards() const;

  // ---- Damage found while running -------------------------------------------

  // Called by the reader that cannot read a run of `shard`, with the path of
  // the file and a DATA_LOSS error. The reader returns the result.
  using DamageHandler = std::function<absl::Status(
      ShardId shard, const std::string& path, const absl::Status& cause)>;
  // Call it after loading, before other threads use the store.
  void SetDamageHandler(DamageHandler handler) {
    on_damage_ = std::move(handler);
  }

  // The table shards that still have a run that could not be read.
  std::set<TableShardId> DamagedTables() const { return directory_.damaged(); }
  bool has_damaged_runs() const { return directory_.has_damage(); }
  bool HasDamagedRun(TableId table, ShardId shard) const {
    return has_damaged_runs() && DamagedTables().contains({shard, table});
  }

  // The runs of all table shards.
  std::vector<RunExtent> ListRuns() const;

  RowStoreStats Stats() const;
  StoredTableSize LargestTable() const { return directory_.LargestTable(); }
  uint64_t ingests() const { return ingests_.load(std::memory_order_relaxed); }

 private:
  // New run sets by table shard; nullopt removes one.
  using Changes = std::map<TableShardId, std::optional<RunSet>>;

  RowStore(std::unique_ptr<PageStore> pages, const RowStoreOptions& options);

  absl::Status ReadDirectory();
  // Runs in `changes` that have no file yet are in `file`.
  absl::Status Commit(const PageFileWriter* file, Changes changes,
                      PageStore::Entries states)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(commit_mu_);
  // Calls `merge` if there are tasks, and releases them.
  absl::Status RunClaimed(std::vector<MergeTask>& tasks,
                          absl::FunctionRef<absl::Status()> merge);
  absl::Status Merge(const std::vector<MergeTask>& tasks,
                     const MergeLimits& limits, SpaceClaims::Claim& space);
  absl::Status OnReadError(const RunExtent& run, const absl::Status& cause);

  const std::unique_ptr<PageStore> pages_;
  RunDirectory directory_;
  SpaceClaims space_claims_;
  absl::Status damage_;      // fixed at open
  DamageHandler on_damage_;  // fixed before the store is shared

  // Held from reading a run set until its successor is in the directory.
  Mutex commit_mu_;
  uint64_t next_sequence_ ABSL_GUARDED_BY(commit_mu_) = 1;

  std::atomic<bool> disk_full_{false};  // relaxed: it orders nothing
  std::atomic<double> room_ratio_{2};   // likewise
  std::atomic<uint64_t> ingests_{0};    // statistics: relaxed
  std::atomic<uint64_t> rows_ingested_{0};
  std::atomic<uint64_t> bytes_ingested_{0};
  std::atomic<uint64_t> bytes_merged_{0};
};

// The keys of the store's entries.
std::string StateEntryKey(ShardId shard);
std::string RunsEntryKey(TableShardId id);

}  // namespace paramo
