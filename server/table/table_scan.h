// Reading all of a table shard, cold records included, while it keeps changing.
// The parts that wait for the disk run off the shard's strand.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "server/store/shard_flush.h"
#include "server/table/record_walk.h"
#include "server/table/table_shard.h"

namespace paramo {

class RunCursor;

// Passes over the keys in ascending order. A row or pending key that exists
// from Begin until the scan passes it is yielded once, as it is at that moment.
//
//   Begin                      on the strand
//   until done(): Prepare      on a thread that may block
//                 Take         on the strand
//
// Cost: 8 bytes per record in memory, and a few MiB of read buffers.
class TableScan {
 public:
  // Records whose lsn is at most `since` may be left out.
  explicit TableScan(size_t batch_bytes, Lsn since = 0);
  ~TableScan();

  // It does not read the stored runs with a sequence up to `old_runs`, which
  // must have no record above `since`.
  // Begin and the first calls of Take each list a slice of the keys in memory.
  void Begin(const TableShard& table, uint64_t old_runs = 0);
  // Instead of Begin: passes only over the keys that the store has, from `from`
  // on. Cost: constant.
  void BeginStored(const TableShard& table, Key from);

  // Errors: DATA_LOSS  stored rows are missing or damaged; others of the disk
  absl::Status Prepare();

  // Calls `visit` with about `batch_bytes` of records in their stored form.
  // Returns the highest key passed, or nothing if it needs another Prepare.
  std::optional<Key> Take(const TableShard& table,
                          absl::FunctionRef<void(absl::string_view)> visit);

  bool done() const { return done_; }
  // Applies from the next Prepare on.
  void set_batch_bytes(size_t bytes) { batch_bytes_ = bytes; }

 private:
  void ListSlice(const TableShard& table);
  bool RefreshRuns(const TableShard& table);
  Key EndOfBatch() const;

  size_t batch_bytes_;
  const Lsn since_;
  size_t record_bytes_ = 0;
  Key from_ = 0;
  bool done_ = false;

  std::optional<RecordWalk> walk_;  // until the keys in memory are listed
  std::vector<Key> slice_;          // which Prepare moves to listed_
  size_t expected_keys_ = 0;
  std::vector<Key> listed_;
  bool sorted_ = false;
  size_t next_listed_ = 0;

  const RowStore* store_ = nullptr;
  std::shared_ptr<const RunSet> runs_;  // null while no record has been cold
  uint64_t flushes_settled_ = 0;        // when runs_ was taken
  uint64_t old_runs_ = 0;
  bool reseek_ = false;
  std::unique_ptr<RunCursor> cursor_;
  ShardFlush stored_;  // the next records of runs_
  size_t next_stored_ = 0;
  bool stored_all_ = false;
};

// The smallest keys of a table shard's rows, from some key on. Rows that are
// created or deleted before walked() may be listed or not.
//
//   until walked(): Prepare      on a thread that may block
//                   Continue     on the strand
class KeyListing {
 public:
  // On the strand. It and each Continue read the headers of `slice_slots`.
  KeyListing(const TableShard& table, Key from, size_t limit,
             size_t slice_slots = RecordWalk::kSliceSlots);
  bool walked() const { return walk_.done(); }
  void Prepare();
  void Continue(const TableShard& table);

  // At most `limit` keys, ascending. Blocks on the disk. Call once. `stop` is
  // asked between stored records, and ends the listing early at next().
  // Errors: as TableScan::Prepare
  absl::StatusOr<std::vector<Key>> Finish(absl::FunctionRef<bool()> stop);
  absl::StatusOr<std::vector<Key>> Finish() {
    return Finish([] { return false; });
  }

  // If the listing was stopped, the first key that it did not cover. This is
  // greater than `from`.
  std::optional<Key> next() const { return next_; }

 private:
  const Key from_;
  const size_t limit_;
  const size_t slice_slots_;
  const RowStore* const store_;
  RecordWalk walk_;
  Key bound_ = ~Key{0};                 // larger keys are beyond the limit
  std::shared_ptr<const RunSet> runs_;  // null: no row is cold
  std::vector<Key> keys_;
  std::vector<Key> stubs_;  // these override stored rows
  std::optional<Key> next_;
};

struct StoredKeys {
  std::vector<Key> keys;
  std::optional<Key> next;  // where to continue; nothing at the end
};

// Reads a few MiB of `runs` from `from` on, for up to `limit` keys whose stored
// record was last changed before `cutoff`, in seconds since 1970. Blocks on the
// disk. Errors: as TableScan::Prepare
absl::StatusOr<StoredKeys> FindUnusedSince(const RowStore& store,
                                           const RunSet& runs, Key from,
                                           uint32_t cutoff, size_t limit);

}  // namespace paramo
