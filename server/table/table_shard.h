// The rows of one table on one shard. Step 5 of the data path: find the rows
// of a batch, prefetching, and hand them to the rule.
#pragma once

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "absl/types/span.h"
#include "common/base/ids.h"
#include "common/base/limits.h"
#include "common/base/ring.h"
#include "common/codec/codec.h"
#include "common/wire/form.h"
#include "server/store/shard_flush.h"
#include "server/table/distinct.h"
#include "server/table/hit_counts.h"
#include "server/table/memory/pool_budget.h"
#include "server/table/memory/row_memory.h"
#include "server/table/rewrite/generations.h"
#include "server/table/rewrite/rewrite_pace.h"
#include "server/table/row.h"
#include "server/table/row_format.h"
#include "server/table/row_observer.h"
#include "server/table/row_pins.h"
#include "server/table/row_pool.h"
#include "server/table/table_config.h"

namespace paramo {

class RowStore;
struct RunSet;

// What a push brings besides keys and gradients.
struct PushStamp {
  Lsn lsn = 0;
  uint32_t last_use = 0;      // wall time; outside checksums
  WorkerClock clock = 0;      // of the push or round: where the schedule stands
  WorkerClock staleness = 0;  // steps behind the fastest live worker
  bool with_pulled = false;   // see Apply
  bool initial = false;       // see Apply
  const Codec* codec = &F32();  // how gradients are written
  // A replay of the log: rows that are of this lsn or a later one have seen the
  // push and stay as they are.
  bool replaying = false;
  double lr_scale = 1;   // chosen by the client
  wire::Form form = {};  // see Apply
};

// What one Apply did. Sums to the number of distinct keys, but for
// rows_created, which counts some of rows_updated, and rows_clipped, which
// counts some of either.
struct ApplyResult {
  uint32_t rows_updated = 0;  // changed by the rule
  uint32_t rows_created = 0;  // of them, those that were missing before
  uint32_t rows_skipped = 0;  // left unchanged: not finite, or no room
  uint32_t rows_clipped = 0;  // policy clip took a NaN or an infinity away
  uint32_t rows_deleted = 0;
};

// What TableShard::CheckFinite says, for keys of several shards.
absl::Status CheckFinite(const TableConfig& table, absl::Span<const Key> keys,
                         const float* const* grads, bool with_pulled = false,
                         bool initial = false, const Codec& codec = F32());

// Checks finite `values` [n], rows of dim in `codec`, that are to be stored as
// they are. Errors: INVALID_ARGUMENT  one is outside the table's 16-bit format
absl::Status CheckStorageRange(const TableConfig& table,
                               absl::Span<const Key> keys,
                               const float* const* values,
                               const Codec& codec = F32());

// Owned by a shard; made when the table's creation is applied, gone when its
// drop is. Threads: only the shard's strand; nothing here locks.
//
// Invariants:
//   1. Every row is finite: value and slots.
//   2. A row exists if and only if some push was applied to it (or it was
//      restored) since its last deletion; a pull creates nothing. A key that
//      has not reached admit_after in any push is pending: it has only a count.
//   3. Equal sequences of Apply give equal rows, bit for bit, on any machine.
//   4. A record is dirty from its last change until it is collected, and in
//      flush from then until FlushSettled.
//   5. A row or pending key is in memory or cold: evicted, and then the store
//      has it as it is. Cold ones count in rows() and checksums, and change
//      nothing in them. The table does not remember which keys are cold.
//   6. A *stub* is a bare header in memory. With a count it is a pending key.
//      Without one it says that the key has no row: a deletion that the store
//      lacks if it is dirty, and otherwise the result of a lookup.
class TableShard {
 public:
  // `rows_max`: rows beyond it are refused; lower only in tests.
  TableShard(TableConfig config, ShardId shard,
             uint64_t rows_max = kRowsPerShardTableMax);

  // Valid until SetConfig or ShareConfig.
  const TableConfig& config() const { return *config_; }
  const RowFormat& format() const { return format_; }
  const RowLayout& layout() const { return format_.stored(); }
  ShardId shard() const { return shard_; }

  // Takes an altered config (rule, parameters, policies, version).
  // Errors: INVALID_ARGUMENT  id, dim, seed, initializer, storage or the rule's
  //                           slots differ
  absl::Status SetConfig(TableConfig config);
  // Uses `config` in place of its own copy if the two are equal. All shards of
  // the table then read one config and one rule, which stay in the cache.
  void ShareConfig(const std::shared_ptr<const TableConfig>& config);

  // Both are asked before the push is logged, so that it can be refused whole.
  // Two calls, because they are counted as different refusals.
  //
  // Shapes: keys [n], grads [n], rows of dim in `codec` at any alignment, each
  //         followed by another one with pulled values.
  // Errors: INVALID_ARGUMENT    a gradient or a pulled value is a NaN or an
  //                             infinity, and the table's policy is reject; or
  //                             a first value is, whatever the policy
  //         RESOURCE_EXHAUSTED  the missing keys would not fit
  absl::Status CheckFinite(absl::Span<const Key> keys,
                           const float* const* grads, bool with_pulled = false,
                           bool initial = false,
                           const Codec& codec = F32()) const;
  absl::Status CheckRoom(absl::Span<const Key> keys) const;

  // Applies one gradient row per key. Pin must have found none of them cold.
  //
  // Shapes:  keys [n], any order; duplicates are summed in the order given
  //          (first + second, + third, ...) before policy and rule see them.
  //          grads [n], rows of dim in stamp.codec at any alignment. With
  //          stamp.with_pulled each gradient is followed by the value that it
  //          was computed at; keys then have no duplicates. With stamp.initial
  //          no gradients but first values, each of its own key.
  // Effects: the rule's learning rate is scaled by the table's schedule at
  //          stamp.clock, and by 1 / (1 + stamp.staleness) if the table says
  //          so. Missing rows are created from the initializer. A row that the
  //          rule would make non-finite stays exactly as it was (a missing
  //          one stays missing) and counts as skipped. Changed rows take the
  //          stamp's lsn and last use, count one more push and become dirty.
  //          First values make missing rows and leave the others alone.
  //          If stamp.form says so, `grads` are rows to assign, in that form,
  //          or the keys are deleted and `grads` is unused.
  // Cost:    O(n dim); about 2 cache misses per row, overlapped. Sorted keys
  //          are a fast path.
  ApplyResult Apply(absl::Span<const Key> keys, const float* const* grads,
                    const PushStamp& stamp);

  // Writes the values of `keys` (duplicates allowed) to `out`, [n] rows of dim
  // in `codec` at any alignment, rounded to the nearest; missing rows are
  // computed, never created, and none may be cold.
  void Gather(absl::Span<const Key> keys, uint8_t* out,
              const Codec& codec = F32()) const;

  // The same with one destination per key.
  void Gather(absl::Span<const Key> keys, uint8_t* const* outs,
              const Codec& codec = F32()) const;

  // For one RowFinder over several tables. The three methods below take the
  // rows of `keys` from such a finder. See RowLookup for `known` and `found`.
  RowLookup ToRead(absl::Span<const Key> keys,
                   const uint32_t* known = nullptr) const {
    return {.pool = &rows_,
            .keys = keys,
            .bytes = layout().slots_offset(),
            .known = known};
  }
  RowLookup ToUpdate(absl::Span<const Key> keys,
                     uint32_t* found = nullptr) const {
    return {.pool = &rows_,
            .keys = keys,
            .bytes = rows_.record_bytes(),
            .updates = true,
            .found = found};
  }
  // Apply for distinct keys, and no assign or delete.
  ApplyResult Apply(absl::Span<const Key> keys, const float* const* grads,
                    const PushStamp& stamp, RowFinder& finder);
  void Gather(absl::Span<const Key> keys, uint8_t* out, const Codec& codec,
              RowFinder& finder) const;
  // Writes only the values that a record after `since` may have changed, and
  // calls `written` with the index of each. This object must have applied all
  // those records.
  void GatherChanged(absl::Span<const Key> keys, Lsn since, uint8_t* out,
                     const Codec& codec, RowFinder& finder,
                     absl::FunctionRef<void(size_t)> written) const;

  // Overlaps the cache misses on the fields that pushes and pulls read.
  void PrefetchFields() const;

  // Gather in f32, with the state that `form` asks for.
  void GatherState(absl::Span<const Key> keys, wire::Form form,
                   absl::FunctionRef<uint8_t*(size_t)> out_of) const;

  // Whether a record that was last changed at `last_use` has expired at `now`.
  // Both are in seconds since 1970, rounded down.
  bool IsExpired(uint32_t last_use, uint32_t now) const {
    return config_->expire_after_seconds > 0 &&
           uint64_t{last_use} + config_->expire_after_seconds < now;
  }

  // Calls visit(key) for the expired rows and pending keys in memory whose
  // numbers are in [first, end).
  void ForEachExpired(uint64_t first, uint64_t end, uint32_t now,
                      absl::FunctionRef<void(Key)> visit) const;

  // The last record that removed a row or pending key; 0 if none has. Row
  // numbers are reused, so after a deletion older RowPins may hold other rows.
  Lsn newest_deletion() const { return newest_deletion_; }

  // May be null.
  void SetObserver(std::shared_ptr<RowObserver> observer) {
    observer_ = std::move(observer);
  }
  const std::shared_ptr<RowObserver>& observer() const { return observer_; }

  // While the caller holds the list, it gets the keys of the records that are
  // fetched back or that move between the two pools.
  std::shared_ptr<std::vector<Key>> WatchMoves() const;

  using Part = RecordPart;
  static constexpr Part kParts[] = {Part::kRows, Part::kStubs};
  const RowPool& pool(Part part) const {
    return part == Part::kRows ? rows_ : stubs_;
  }

  // ---- Write-behind (table_flush.cc) ----------------------------------------

  // The store outlives the table. Without one, every key that is not in memory
  // may be cold once any is, and sweeps write only dirty rows.
  void SetStore(const RowStore* store) { store_ = store; }
  const RowStore* store() const { return store_; }
  std::shared_ptr<const RunSet> stored_runs() const;  // needs a store

  size_t dirty_rows() const { return rows_.dirty() + stubs_.dirty(); }

  // A sweep goes once over the records that are there when it begins, so that
  // none stays dirty for ever. No record may be in flush. If all rows are in
  // memory, the sweep then rewrites some rows of the oldest runs.
  void BeginSweep();
  bool SweepDone() const {
    return sweep_.stage == Sweep::Stage::kDone && owed_.empty();
  }

  // About how many rows the next calls can collect, for sizing a buffer.
  size_t rows_to_collect() const {
    return sweep_.stage == Sweep::Stage::kOldest
               ? std::min(sweep_.rewrite_bytes / rows_.record_bytes(),
                          rows_.size())
               : rows_.dirty();
  }

  // Copies a record: a row, the bare header of a pending key, or a tombstone.
  using Take = absl::FunctionRef<void(absl::string_view record)>;

  // Hands up to `rows_max` records of the sweep to `take`, marks them clean
  // and returns how many. That is fewer when the sweep is done, or when it has
  // searched millions of rows for them.
  size_t CollectDirty(size_t rows_max, Take take);

  // The same, of rows that are to make room: it goes round as Evict does, past
  // the dirty rows that have UseCredit. Between sweeps or during one.
  // Cost: as Evict, it may look at 64 rows for each of `rows_max`.
  size_t CollectLeaving(size_t rows_max, Take take, Part part = Part::kRows);

  // Settles the oldest `count` records that were collected. If they were not
  // stored, they are dirty again.
  void FlushSettled(bool stored, size_t count);

  // Changes whenever stored_runs() may have become outdated for a cold record.
  uint64_t flushes_settled() const { return flushes_settled_; }

  TableUse use() const;

  // The newest run that is obsolete once the sweep, which must be done, is
  // stored; 0 if none is.
  uint64_t sweep_replaces_up_to() const;

  // ---- Loading and eviction (table_evict.cc) --------------------------------

  // Claims memory for the records of `runs` before they are restored, so that
  // tables that load together divide it fairly. Null ends the claim.
  void ExpectRecords(const RunSet* runs);

  // Takes a stored record whose key the table does not have yet. It is clean,
  // and is cold if the budget has no room for it. `sequence` is that of its
  // run, or 0 if it is unknown.
  // Errors: DATA_LOSS           wrong size, or not finite, or in memory already
  //         RESOURCE_EXHAUSTED  no room
  absl::Status Restore(absl::string_view record, uint64_t sequence = 0);

  // Of a record from the store or from a peer.
  // Errors: DATA_LOSS  wrong size, or not finite
  absl::Status CheckRecord(absl::string_view record) const;

  // Whether rows may be cold: who does not hold them must look.
  bool budgeted() const {
    return config_->memory_budget > 0 || row_budget_.bytes() != kUnlimited ||
           stub_budget_.bytes() != kUnlimited || has_cold();
  }
  bool has_cold() const { return cold(Part::kRows) + cold(Part::kStubs) > 0; }
  uint64_t cold(Part part) const { return budget_of(part).evicted(); }

  // Bytes of records to keep in memory, or kUnlimited: the smaller of this
  // shard's part of the table's budget and its share of the server's memory.
  // The table's budget does not apply to stubs.
  uint64_t budget(Part part = Part::kRows) const {
    return budget_of(part).bytes();
  }

  MemoryNeed EstimateNeed(Part part) const {
    return budget_of(part).EstimateNeed();
  }
  // See PoolBudget::slot_bytes.
  uint64_t slot_budget(Part part) const { return budget_of(part).slot_bytes(); }
  // For the decisions of memory_policy.h.
  PoolState StateOf(Part part) const;

  // Recomputes budget(). From the first call on the table is counted in
  // `memory`, which outlives it; null means that the server has no limit.
  void UpdateBudget(uint32_t shard_count, RowMemory* memory);

  // UpdateBudget, Evict and Shrink in full, for a table that is being loaded.
  void FitBudget(uint32_t shard_count, RowMemory* memory);

  // Evicts up to `rows_max` records while those in memory take more than
  // `bytes`, and returns how many. See RowPool::Evict.
  size_t Evict(uint64_t bytes, size_t rows_max, Part part = Part::kRows);

  // Releases the slots of evicted rows to other tables. See RowPool::Shrink.
  size_t Shrink(uint64_t bytes, size_t rows_max, Part part = Part::kRows);

  // The keys that Evict skips. The set exists while a caller holds it.
  std::shared_ptr<ProtectedKeys> Protect();

  // Keeps the rows and stubs of `keys` in memory as long as the pins. Appends
  // to `missing` the keys that have no row in memory, and to `cold` those of
  // them that must be fetched before they can be used. A few of the latter turn
  // out not to be stored. Cost: as Gather without the copying.
  RowPins Pin(absl::Span<const Key> keys, std::vector<Key>& missing,
              std::vector<Key>& cold);
  // Removes the keys from `first` on that are certainly not stored. None of
  // them may be in memory.
  void KeepCold(std::vector<Key>& keys, size_t first) const;
  // Whether Pin would report the key as cold.
  bool MayBeCold(Key key) const;

  // One fetch runs at a time. BeginFetch sorts `keys` and removes duplicates
  // and those that need no fetch any more. Until EndFetch the others count as
  // cold, so nothing can change them while they are being read.
  void BeginFetch(std::vector<Key>& keys);
  void EndFetch();

  // The result of the fetch for one key.
  // Errors: DATA_LOSS  wrong size, or not finite; the key is cold as before
  absl::Status FetchBack(absl::string_view record);
  void NoteNotStored(Key key);

  // The caller counts keys, and FetchBack counts reads.
  void CountKeys(size_t count) {
    hits_.AddKeys(count);
    row_budget_.NoteUse(count);
    stub_budget_.NoteUse(count);
  }
  const HitCounts& hits() const { return hits_; }

  uint64_t resident_rows() const { return rows_.size(); }
  uint64_t resident_bytes() const { return rows_.resident_bytes(); }

  // ---- Reading --------------------------------------------------------------

  // The row of `key` if it is in memory; valid until the next non-const call.
  const std::byte* Find(Key key) const;

  // The stored form of a row or pending key in memory. Empty if a stub says
  // that the key has neither, and nullopt if memory does not know the key.
  std::optional<absl::string_view> FindRecord(Key key) const;

  // Calls `visit` with every row in memory, in no particular order.
  void ForEachRow(
      absl::FunctionRef<void(absl::string_view record)> visit) const;

  // Sum mod 2^64 over rows of XXH3-64(record with last_use = 0): the same for
  // equal rows in any order. Of cold rows as they were when they were evicted.
  // Cost: a pass over all rows in memory.
  uint64_t Checksum() const;

  // What Checksum gives, kept up with every change from when somebody has asked
  // for it: that costs a push two hashes of each row. Each call adds up to
  // `rows_max` of the rows that were there before; nothing until it has all.
  std::optional<uint64_t> RollingChecksum(size_t rows_max);
  // A `rows_max` that holds the strand for less than a millisecond.
  size_t ChecksumSliceRows() const {
    return std::min<size_t>(4096, (size_t{2} << 20) / rows_.stride() + 1);
  }
  // Saves the pushes their hashes, until the next RollingChecksum.
  void StopRollingChecksum() {
    sums_ = false;
    checksum_ = summed_ = 0;
  }

  // The highest lsn that has changed or removed a stored record or one here.
  Lsn newest_lsn() const { return newest_lsn_; }

  uint64_t rows() const { return rows_.size() + cold(Part::kRows); }
  // How many more rows the table may hold on this shard.
  uint64_t room() const { return rows_max_ - std::min(rows(), rows_max_); }
  uint64_t pending_keys() const { return pending_keys_; }
  size_t bytes() const;  // memory held: records, indexes, scratch

 private:
  // A stamp, with the learning rate's factor worked out once per push.
  struct Update {
    const PushStamp& stamp;
    double lr_scale;
    bool prepares;  // gradients, before the rule sees them
    ApplyResult& result;
  };
  // A record that was collected; kNoRow for one of owed_.
  struct InFlush {
    uint32_t row;
    Part part;
  };

  struct Sweep {
    enum class Stage { kChanged, kOldest, kDone };
    Stage stage = Stage::kDone;
    bool repairs = false;        // it replaces all runs, since one is damaged
    size_t generations = 0;      // that it may still retire
    uint64_t changed_bytes = 0;  // collected so far
    uint64_t rewrite_bytes = 0;  // still to be collected
    uint64_t keeps_after = UINT64_MAX;  // newer runs must outlast the sweep
  };

  // table_apply.cc
  void ApplyDistinct(absl::Span<const Key> keys, const float* const* grads,
                     const Update& update, RowFinder& finder);
  void UpdateRows(absl::Span<const uint32_t> numbers, const float* const* grads,
                  const Update& update);
  bool IsNewTo(uint32_t row, const PushStamp& stamp) const;
  bool UpdateRow(uint32_t number, const float* grad, const Update& update);
  bool ApplyRule(std::byte* row, const float* grad, const Update& update);
  const float* Prepare(const float* grad, const std::byte* row,
                       const Update& update);
  bool CreateRow(Key key, uint32_t stub, const float* grad,
                 const Update& update);
  void Touch(uint32_t row, const PushStamp& stamp);
  void Stamp(uint32_t row, RowHeader& header, const PushStamp& stamp);

  // table_edit.cc
  ApplyResult Edit(absl::Span<const Key> keys, const float* const* rows,
                   const PushStamp& stamp);
  void Assign(Key key, uint32_t row, const uint8_t* from,
              const PushStamp& stamp, ApplyResult& result);
  void SetTag(uint32_t row, const float* unaligned_tag, Lsn lsn);
  void RemoveRow(uint32_t row, Lsn lsn);
  bool Admit(Key key, uint32_t stub, const PushStamp& stamp);
  void ChangeStub(const RowHeader& header);
  uint32_t AddStub(const RowHeader& header);
  void RemoveStub(uint32_t stub);
  void BeforePoolChange(RecordSlot slot, const RowHeader& stub);
  void NoteMove(Key key);
  void CountPending(const RowHeader& stub, int sign);

  // table_gather.cc
  void EncodeValue(Key key, uint32_t row, const Codec& codec,
                   uint8_t* out) const;

  // table_flush.cc
  size_t CollectOwed(size_t rows_max, Take take);
  size_t CollectChanged(size_t rows_max, Take take);
  uint64_t PlanRewrite();
  size_t CollectOldest(size_t rows_max, Take take);
  void StartFlush(RecordSlot slot);
  void TakeNewest(size_t count, Take take) const;

  // table_evict.cc
  uint32_t AddRow(absl::string_view record, uint64_t sequence);

  // table_shard.cc
  uint32_t AllocateRow();
  uint64_t HashOf(std::byte* row) const;
  uint64_t HashOf(absl::string_view record) const;

  bool IsSummed(uint32_t row) const { return row < summed_; }
  RowPool& mutable_pool(Part part) {
    return part == Part::kRows ? rows_ : stubs_;
  }
  const PoolBudget& budget_of(Part part) const {
    return part == Part::kRows ? row_budget_ : stub_budget_;
  }
  PoolBudget& budget_of(Part part) {
    return part == Part::kRows ? row_budget_ : stub_budget_;
  }

  // A step visits each table shard with a few keys, and finds it out of the
  // cache. The fields that it reads come first, here and within the members
  // up to stub_budget_; see PrefetchFields.
  std::shared_ptr<const TableConfig> config_;  // with the view and other shards
  const ShardId shard_;
  const uint64_t rows_max_;

  uint64_t pending_keys_ = 0;              // including cold ones
  std::shared_ptr<RowObserver> observer_;  // shared with a running snapshot
  Lsn newest_lsn_ = 0;
  Lsn newest_deletion_ = 0;
  HitCounts hits_;

  bool sums_ = false;            // RollingChecksum was called
  size_t summed_ = 0;            // rows below this number are in checksum_
  uint64_t checksum_ = 0;        // of rows in memory
  uint64_t other_checksum_ = 0;  // of cold rows and all pending keys

  const RowFormat format_;
  RowPool rows_;
  RowPool stubs_{sizeof(RowHeader), sizeof(RowHeader)};
  PoolBudget row_budget_{rows_};
  PoolBudget stub_budget_{stubs_};

  const RowStore* store_ = nullptr;
  Ring<InFlush> in_flush_;
  // Stubs of keys that moved between the pools while the sweep awaited them.
  // The sweep may miss the new record. Replay would then start from an outdated
  // one, and runs that replace all others would lack the key.
  std::vector<RowHeader> owed_;
  Sweep sweep_;
  Generations generations_{rows_.record_bytes(), stubs_.record_bytes()};
  RewritePace rewrite_pace_{config_->id, shard_};
  uint64_t flushes_settled_ = 0;
  std::vector<Key> fetching_;  // ascending
  std::weak_ptr<ProtectedKeys> protected_;
  mutable std::vector<std::weak_ptr<std::vector<Key>>> move_lists_;

  // Scratch of Apply.
  DistinctKeys distinct_;
  std::vector<float> decoded_;             // one gradient
  std::vector<float> prepared_;            // the same, as the rule is to see it
  mutable std::vector<std::byte> hashed_;  // scratch of HashOf
};

}  // namespace paramo
