// The rows of one table on one shard. Step 5 of the data path: find the rows
// of a batch, prefetching, and hand them to the rule.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <utility>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "absl/types/span.h"
#include "common/base/ids.h"
#include "common/base/limits.h"
#include "common/codec/codec.h"
#include "common/wire/form.h"
#include "server/store/row_spill.h"
#include "server/table/cold_keys.h"
#include "server/table/dirty_keys.h"
#include "server/table/distinct.h"
#include "server/table/index.h"
#include "server/table/pending_keys.h"
#include "server/table/recent_keys.h"
#include "server/table/row.h"
#include "server/table/row_arena.h"
#include "server/table/row_memory.h"
#include "server/table/row_observer.h"
#include "server/table/row_pins.h"
#include "server/table/table_config.h"

namespace paramo {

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

// Owned by a shard; made when the table's creation is applied, gone when its
// drop is. Threads: only the shard's strand; nothing here locks.
//
// Invariants:
//   1. Every row is finite: value and slots.
//   2. A row exists if and only if some push was applied to it (or it was
//      restored) since its last deletion; a pull creates nothing. A key with
//      fewer updates than admit_after is pending: it has a count and no row.
//   3. Equal sequences of Apply give equal rows, bit for bit, on any machine.
//   4. A row is dirty from its last change until CollectDirty copies it, and
//      in flush from then until FlushSettled.
//   5. A row is in memory or cold: evicted, and then the store has it as it is.
//      Cold ones count in rows() and checksums, and change nothing in them.
class TableShard {
 public:
  // `rows_max`: rows beyond it are refused; lower only in tests.
  TableShard(TableConfig config, ShardId shard,
             uint64_t rows_max = kRowsPerShardTableMax);

  const TableConfig& config() const { return config_; }
  const RowLayout& layout() const { return layout_; }
  ShardId shard() const { return shard_; }

  // Takes an altered config (rule, parameters, policies, version).
  // Errors: INVALID_ARGUMENT  id, dim, seed, initializer or the rule's slots
  //                           differ
  absl::Status SetConfig(TableConfig config);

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

  // Applies one gradient row per key; none of them may be cold.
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

  // Gather in f32, with the state that `form` asks for.
  void GatherState(absl::Span<const Key> keys, wire::Form form,
                   absl::FunctionRef<uint8_t*(size_t)> out_of) const;

  // Calls visit(key) for the rows and pending keys of one of kKeyMapParts
  // slices that have expired at `now`, in seconds since 1970.
  void ForEachExpired(size_t slice, uint32_t now,
                      absl::FunctionRef<void(Key)> visit) const;

  // The last record that removed a row or pending key; 0 if none has. Row
  // numbers are reused, so after a deletion older RowPins may hold other rows.
  Lsn newest_deletion() const { return newest_deletion_; }

  // The observer sees pending keys as ReadRecord returns them. May be null.
  void SetObserver(std::shared_ptr<RowObserver> observer) {
    observer_ = std::move(observer);
  }
  const std::shared_ptr<RowObserver>& observer() const { return observer_; }

  // ---- Write-behind ---------------------------------------------------------

  size_t dirty_rows() const { return dirty_count_; }

  // A sweep goes once over the rows that are there when it begins, so that no
  // cold row stays dirty for ever.
  void BeginSweep() {
    sweep_cursor_ = 0;
    sweep_end_ = arena_.rows();
    dirty_keys_.BeginSweep();
  }
  bool SweepDone() const {
    return sweep_cursor_ >= sweep_end_ && dirty_keys_.done();
  }
  // Ends the sweep with its deletions, which must be stored atomically with the
  // shard's state. A key that exists again goes to `take` instead.
  void CollectDeleted(
      absl::FunctionRef<void(absl::Span<const uint8_t> record)> take,
      absl::FunctionRef<void(Key)> erase);
  void SweepStored();

  // Hands up to `rows_max` dirty records of the sweep to `take`, which copies
  // them, marks them clean and returns how many: fewer only when the sweep is
  // done. The record of a pending key is only a RowHeader.
  size_t CollectDirty(
      size_t rows_max,
      absl::FunctionRef<void(absl::Span<const uint8_t> record)> take);

  // The same, of rows that are to make room: it goes round as Evict does, past
  // a dirty row once for each use that it had. Between sweeps or during one.
  // Cost: as Evict, it may look at 64 rows for each of `rows_max`.
  size_t CollectLeaving(
      size_t rows_max,
      absl::FunctionRef<void(absl::Span<const uint8_t> record)> take);

  // What became of what the two have handed out, the oldest of it first, as
  // many rows as `places`: if it is not stored the rows are dirty again.
  void FlushSettled(bool stored, absl::Span<const SpillPlace> places);
  size_t rows_in_flush() const { return in_flush_.size(); }

  // Takes a record read from disk: inserts it, or replaces a row of lower
  // lsn. The row is clean.
  // Errors: DATA_LOSS           wrong size, or not finite, or evicted before
  //         RESOURCE_EXHAUSTED  no room
  absl::Status Restore(absl::Span<const uint8_t> record);

  // ---- Memory budget (table_evict.cc) ---------------------------------------

  // Whether rows may be cold: who does not hold them must look.
  bool budgeted() const {
    return config_.memory_budget > 0 || budget_ != kUnlimited ||
           cold_.size() > 0;
  }

  // Bytes of rows to keep in memory, or kUnlimited: the smaller of this shard's
  // part of the table's budget and its share of the server's memory.
  uint64_t budget() const { return budget_; }
  // Recomputes budget(). From the first call on the table is counted in
  // `memory`, which outlives it; null means that the server has no limit.
  void UpdateBudget(uint32_t shard_count, RowMemory* memory);
  // UpdateBudget, Evict and Shrink in full, for a table that is being loaded.
  void FitBudget(uint32_t shard_count, RowMemory* memory);

  // Releases the slots of evicted rows to other tables, down to `bytes` of
  // slots, by moving the last rows into them. Stops at a row that is pinned, in
  // flush or awaited by the sweep. Returns the slots released, <= `rows_max`.
  size_t Shrink(uint64_t bytes, size_t rows_max);

  // Whether a request looks for its rows for the first time, which counts as a
  // use of those in memory, or again, when what it missed has come.
  enum class Look { kFirst, kAgain };

  // Where cold rows are read from at once, if that takes no waiting; null: from
  // nowhere. It outlives the table.
  void SetSpill(const RowSpill* spill) { spill_ = spill; }

  // Appends to `missing` those of `keys` that are not in memory, cold or never
  // made (in the order of keys, once for each time they are named). The others
  // stay there as long as the pins. Cost: as Gather without the copying, and
  // 2 us for each row that comes from the spill file.
  RowPins Pin(absl::Span<const Key> keys, std::vector<Key>& missing,
              Look look = Look::kFirst);

  // Gather for a request that holds no rows. False, and anything in the outs:
  // some of them have to be waited for. A cold row is only looked at in the
  // spill file; it comes back to memory when it is pulled again soon, so that
  // rows that are pulled seldom push out nobody.
  bool TryGather(absl::Span<const Key> keys, const Codec& codec,
                 absl::FunctionRef<uint8_t*(size_t)> out_of);

  // Evicts rows while those in memory take more than `bytes`, `rows_max` at
  // most: of those that are neither dirty, in flush nor pinned. It goes round,
  // and past a row once for each use of it, three at most, that it had since it
  // came in: so one that is used now and then outlives many that are used once.
  // Returns how many.
  // Cost: 0.2 us per row; it may look at 64 rows for each that it may evict.
  size_t Evict(uint64_t bytes, size_t rows_max);

  // Takes back a row that was read since it was cold and had `asked` for its
  // place; the spill file has it at `place` now. One that came back meanwhile
  // is left alone, also when it is cold again: it may have changed. Errors:
  // DATA_LOSS  wrong size, or not finite; the row is cold as before
  absl::Status FetchBack(absl::Span<const uint8_t> record, SpillPlace asked,
                         SpillPlace place);

  bool IsCold(Key key) const { return FindCold(key) != nullptr; }
  // Where the spill file has it; null: it is not cold.
  const SpillPlace* FindCold(Key key) const { return cold_.Find(key); }
  uint64_t resident_rows() const { return arena_.rows() - arena_.freed(); }
  uint64_t resident_bytes() const { return resident_rows() * layout_.stride(); }

  // ---- Reading --------------------------------------------------------------

  // The record of `key` if it is in memory; valid until the next non-const
  // call.
  const std::byte* Find(Key key) const;

  // The same as a span; empty for an absent or cold key. A pending key gets a
  // full record with its initial value, valid until the next call.
  absl::Span<const uint8_t> ReadRecord(Key key) const;
  bool IsPending(Key key) const { return pending_.Find(key).has_value(); }
  uint64_t pending_keys() const { return pending_.entries().size(); }
  void ForEachPendingKey(absl::FunctionRef<void(Key)> visit) const {
    pending_.entries().ForEach(visit);
  }

  // The record of a row number below row_numbers(), empty if there is none;
  // valid until the next non-const call.
  uint64_t row_numbers() const { return arena_.rows(); }
  absl::Span<const uint8_t> RecordAt(uint64_t row) const {
    if (arena_.IsFree(static_cast<uint32_t>(row))) return {};
    return RecordOf(static_cast<uint32_t>(row));
  }

  // Calls `visit` with every record in memory, in no particular order.
  void ForEachRow(
      absl::FunctionRef<void(absl::Span<const uint8_t> record)> visit) const;

  // The first `limit` keys >= `from`, ascending. Cost: a pass over all rows.
  std::vector<Key> Keys(Key from, size_t limit) const;
  // The same keys in any order, for callers that sort off the strand.
  std::vector<Key> UnsortedKeys(Key from, size_t limit) const;
  // Every key, in no particular order.
  void ForEachKey(absl::FunctionRef<void(Key)> visit) const;

  // Sum mod 2^64 over rows of XXH3-64(record with last_use = 0): the same for
  // equal rows in any order. Of cold rows as they were when they were evicted.
  // Cost: a pass over all rows in memory.
  uint64_t Checksum() const;

  // What Checksum gives, kept up with every change from when somebody has asked
  // for it: that costs a push two hashes of each row. Each call adds up to
  // `rows_max` of the rows that were there before; nothing until it has all.
  std::optional<uint64_t> RollingChecksum(size_t rows_max);
  // The highest lsn of a row.
  Lsn newest_lsn() const { return newest_lsn_; }

  uint64_t rows() const { return resident_rows() + cold_.size(); }
  size_t bytes() const;  // memory held: rows, index, cold keys, bits, scratch

 private:
  // A stamp, with the learning rate's factor worked out once per push.
  struct Update {
    const PushStamp& stamp;
    double lr_scale;
    bool prepares;  // gradients, before the rule sees them
    ApplyResult& result;
  };

  void ApplyDistinct(const Update& update);  // what distinct_ holds
  bool IsNewTo(uint32_t row, const PushStamp& stamp) const;
  bool UpdateRow(uint32_t number, const float* grad, const Update& update);
  bool ApplyRule(std::byte* row, const float* grad, const Update& update) const;
  const float* Prepare(const float* grad, const std::byte* row,
                       const Update& update);
  bool CreateRow(Key key, const float* grad, const Update& update);
  bool Admit(Key key, const PushStamp& stamp);
  void PutPending(Key key, const PendingKeys::Entry& entry);
  bool RestorePending(absl::Span<const uint8_t> record);
  ApplyResult Edit(absl::Span<const Key> keys, const float* const* rows,
                   const PushStamp& stamp);
  void Assign(Key key, uint32_t row, const uint8_t* from,
              const PushStamp& stamp, ApplyResult& result);
  void Remove(Key key, uint32_t row, Lsn lsn);
  bool CollectKey(
      Key key, absl::FunctionRef<void(absl::Span<const uint8_t> record)> take);
  absl::Span<const uint8_t> InitialRecord(const RowHeader& header) const;
  bool IsDirty(uint32_t row) const {
    return (dirty_[row / 64] >> (row % 64) & 1) != 0;
  }
  bool IsFlushing(uint32_t row) const {
    return (flushing_[row / 64] >> (row % 64) & 1) != 0;
  }
  uint32_t TakeRow();  // of arena_, with its bits; to be filled, then linked
  void Link(Key key, uint32_t row);  // makes it findable
  absl::Status CheckRecord(absl::Span<const uint8_t> record) const;
  void Touch(uint32_t row, const PushStamp& stamp);
  void SetDirty(uint32_t row);
  void HandToStore(uint32_t row);
  void SetClean(uint32_t row);
  template <typename OutOf>
  void GatherRows(absl::Span<const Key> keys, const Codec& codec,
                  OutOf out_of) const;
  void WriteInitial(Key key, const Codec& codec, std::vector<float>& scratch,
                    uint8_t* out) const;
  absl::Span<const uint8_t> RecordOf(uint32_t row) const;
  uint64_t HashOf(std::byte* row) const;
  size_t EvictRows(absl::Span<const uint32_t> rows);
  bool TryMoveToFreeSlot(uint32_t row);
  void NoteRowsMoved(size_t rows);
  void ReportUsage();
  uint32_t Recall(Key key);
  bool GatherAbsent(Key key, const Codec& codec, uint8_t* out);
  const float* Glance(Key key, SpillPlace place);
  void CountUse(uint32_t row);
  void TakeBack(Key key, uint32_t row, SpillPlace place);
  bool IsSummed(uint32_t row) const { return row < summed_; }
  bool IsPinned(uint32_t row) const {
    return row < pins_->size() && (*pins_)[row] > 0;
  }

  // Fixed at construction; config_ changes only by SetConfig.
  TableConfig config_;
  const ShardId shard_;
  const uint64_t rows_max_;
  const RowLayout layout_;

  RowArena arena_;
  RowIndex index_;
  PendingKeys pending_;
  std::shared_ptr<RowObserver> observer_;  // shared with a running snapshot

  bool sums_ = false;      // RollingChecksum was called
  size_t summed_ = 0;      // rows below this number are in checksum_
  uint64_t checksum_ = 0;  // without cold ones
  Lsn newest_lsn_ = 0;
  Lsn newest_deletion_ = 0;

  std::vector<uint64_t> dirty_;  // one bit per row number
  size_t dirty_count_ = 0;
  size_t sweep_cursor_ = 0;  // row number where CollectDirty goes on
  size_t sweep_end_ = 0;
  std::vector<uint64_t> flushing_;  // a bit per row number: in flush or free
  std::vector<uint32_t> in_flush_;  // their numbers; kNoRow: pending or deleted
  DirtyKeys dirty_keys_;

  uint64_t configured_budget_ = kUnlimited;  // this shard's part
  uint64_t budget_ = kUnlimited;
  std::unique_ptr<RowMemory::Account> account_;  // or null
  size_t unreported_bytes_ = 0;  // of rows that came or went since ReportUsage

  ColdKeys cold_;
  KeyMap<uint32_t> cold_last_use_;  // only if rows expire
  RecentKeys pulled_cold_;
  uint64_t cold_checksum_ = 0;
  const RowSpill* spill_ = nullptr;
  // Of clean rows, by row number: where the spill file has them as they are.
  std::vector<SpillPlace> places_;
  std::vector<uint8_t> uses_;  // by row number; 0 beyond its end
  std::shared_ptr<PinCounts> pins_ = std::make_shared<PinCounts>();
  size_t hand_ = 0;          // row number where Evict goes on
  size_t leaving_hand_ = 0;  // and CollectLeaving

  // Scratch of Apply.
  DistinctKeys distinct_;
  std::vector<float> decoded_;   // one gradient
  std::vector<float> prepared_;  // the same, as the rule is to see it

  mutable std::vector<uint8_t> initial_record_;  // scratch of InitialRecord

  // Scratch of Pin and TryGather.
  std::vector<uint32_t> absent_;  // which of the keys are not in memory
  std::vector<uint8_t> glanced_;  // a cold row's record
};

}  // namespace paramo
