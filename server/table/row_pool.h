// The records of one size that a table shard has in memory: where they are,
// whether the store has them, and which of them to evict next.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/strings/string_view.h"
#include "server/table/index.h"
#include "server/table/memory/awaited_rows.h"
#include "server/table/memory/row_arena.h"
#include "server/table/memory/use_credit.h"
#include "server/table/memory/zeroed_array.h"
#include "server/table/protected_keys.h"
#include "server/table/row.h"
#include "server/table/row_finder.h"
#include "server/table/row_pins.h"

namespace paramo {

// A record is known by its number, which Shrink may change and which is reused
// after Remove. Its address is valid until the next Allocate or Shrink.
// Threads: one at a time.
//
// Invariants:
//   1. A record is dirty from its last change until StartFlush, and in flush
//      from then until EndFlush. It may be both.
//   2. The number of a record in flush is not reused, even after Remove.
//   3. A sweep visits every record that is dirty when it begins, unless that is
//      flushed or removed first.
class RowPool {
 public:
  // Memory per record besides its stride: the index, bits, pins, use count and
  // generation.
  static constexpr size_t kOverheadBytes = 15;

  RowPool(size_t record_bytes, size_t stride)
      : record_bytes_(record_bytes), stride_(stride), arena_(stride) {}

  size_t record_bytes() const { return record_bytes_; }
  size_t stride() const { return stride_; }
  uint64_t size() const { return size_; }
  uint64_t resident_bytes() const { return size_ * stride_; }
  // Numbers are below this. It includes free ones.
  uint64_t slots() const { return arena_.rows(); }
  size_t bytes() const;  // all memory held
  const RowArena& arena() const { return arena_; }

  // ---- Records --------------------------------------------------------------

  // kNoRow if the key is absent.
  uint32_t Find(Key key) const {
    return size_ == 0 ? kNoRow
                      : index_.Find(key, RowIndex::HashOf(key), arena_);
  }
  // `bytes`: how much of each record the caller is going to touch.
  RowFinder Finder(std::span<const Key> keys, size_t bytes) const {
    return RowFinder(RowLookup{this, keys, bytes});
  }
  const RowIndex& index() const { return index_; }
  // Loads the fields that finding and updating a record read.
  [[gnu::always_inline]] void PrefetchFields() const {
    Prefetch(this, reinterpret_cast<uintptr_t>(arena_.lookup_fields_end()) -
                       reinterpret_cast<uintptr_t>(this));
  }
  // Loads only what size and dirty return.
  [[gnu::always_inline]] void PrefetchCounts() const {
    Prefetch(&size_, sizeof(size_) + sizeof(dirty_count_));
  }
  // Loads the directories that every lookup reads.
  [[gnu::always_inline]] void PrefetchLayout() const {
    index_.PrefetchLayout();
    arena_.PrefetchLayout();
  }
  [[gnu::always_inline]] void PrefetchKey(Key key) const {
    index_.Prefetch(RowIndex::HashOf(key));
  }

  bool IsLive(uint32_t row) const { return Has(live_, row); }
  std::byte* Row(uint32_t row) { return arena_.Row(row); }
  const std::byte* Row(uint32_t row) const { return arena_.Row(row); }
  RowHeader& Header(uint32_t row) { return HeaderOf(Row(row)); }
  const RowHeader& Header(uint32_t row) const { return HeaderOf(Row(row)); }
  absl::string_view Record(uint32_t row) const {
    return {reinterpret_cast<const char*>(Row(row)), record_bytes_};
  }

  // Calls visit(number) for the records with numbers in [first, end).
  template <typename Visit>
  void ForEach(Visit visit, uint64_t first = 0, uint64_t end = kNoRow) const {
    end = std::min(end, slots());
    for (auto row = static_cast<uint32_t>(first); row < end; ++row) {
      if (IsLive(row)) visit(row);
    }
  }

  // A slot to fill, header included, and then to Link or Discard.
  uint32_t Allocate();
  void Link(uint32_t row);  // its key must be absent; the record is clean
  void Discard(uint32_t row) { arena_.Free(row); }
  void Remove(uint32_t row);

  // ---- Flushing -------------------------------------------------------------

  size_t dirty() const { return dirty_count_; }
  size_t in_flush() const { return flushing_count_; }
  bool IsDirty(uint32_t row) const { return Has(dirty_, row); }
  [[gnu::always_inline]] void PrefetchDirtyBit(uint32_t row) const {
    __builtin_prefetch(&dirty_[row / 64], /*rw=*/1);
  }
  void SetDirty(uint32_t row) {
    dirty_count_ += IsDirty(row) ? 0 : 1;
    dirty_[row / 64] |= BitOf(row);
  }

  void BeginSweep() {
    sweep_cursor_ = 0;
    sweep_end_ = slots();
  }
  bool SweepDone() const { return sweep_cursor_ >= sweep_end_; }
  bool SweepAwaits(uint32_t row) const {
    return IsDirty(row) && sweep_cursor_ <= row && row < sweep_end_;
  }
  // The sweep's next dirty record, or kNoRow at its end or after `looks` bytes
  // of dirty bits. Counts `looks` down.
  uint32_t NextToSweep(size_t& looks);

  // The next dirty record that was not used lately, or kNoRow once `looks`
  // records have been passed. Counts `looks` down.
  uint32_t NextToClean(size_t& looks);

  void StartFlush(uint32_t row);
  // A record that was not stored becomes dirty again.
  void EndFlush(uint32_t row, bool stored);

  // ---- Eviction -------------------------------------------------------------

  // Both are in records; `slots` is 0 unless the pool has to fill its blocks.
  void SetBudget(uint64_t records, uint64_t slots);

  // A clean record that is read then awaits its update.
  void CountUse(uint32_t row, RowUse use) const;
  size_t awaited() const { return awaited_.size(); }
  [[gnu::always_inline]] void PrefetchUse(uint32_t row) const {
    if (row < uses_.size()) __builtin_prefetch(&uses_[row], /*rw=*/1);
  }
  RowPins::Set NewPins();
  bool IsPinned(uint32_t row) const {
    return row < pins_->size() && (*pins_)[row] > 0;
  }

  // Removes up to `count` records that are neither dirty, in flush, pinned nor
  // awaited, nor in `kept`, and calls `before` with each. Returns how many.
  // Awaited records go too if they are more than the records that are to stay.
  // Cost: it may look at 64 records for each of `count`.
  size_t Evict(size_t count, absl::FunctionRef<void(uint32_t row)> before,
               const ProtectedKeys* kept = nullptr);

  // Releases up to `count` free slots, down to `bytes` of slots, by moving the
  // last records into them. Stops at a record that is pinned, in flush or
  // awaited by the sweep. Returns how many.
  size_t Shrink(uint64_t bytes, size_t count,
                absl::FunctionRef<void(uint32_t from, uint32_t to)> moved);

 private:
  using Bits = ZeroedArray<uint64_t>;
  struct Hand {
    size_t at = 0;
    int spared = 0;  // records since it last took one
  };
  static uint64_t BitOf(uint32_t row) { return uint64_t{1} << (row % 64); }
  static bool Has(const Bits& bits, uint32_t row) {
    return (bits[row / 64] & BitOf(row)) != 0;
  }

  void SetClean(uint32_t row);
  enum class Wanted { kDirty, kClean, kCleanAndIdle };
  uint64_t BitsOf(Wanted wanted, size_t word) const;
  uint32_t AdvanceHand(Hand& hand, Wanted wanted, size_t& looks);

  const size_t record_bytes_;
  const size_t stride_;
  uint64_t size_ = 0;
  size_t dirty_count_ = 0;
  Bits dirty_;
  mutable ZeroedArray<UseCredit> uses_;  // by number; none beyond its end
  RowIndex index_;
  RowArena arena_;  // PrefetchFields ends within it

  Bits live_;
  Bits flushing_;
  size_t flushing_count_ = 0;
  size_t sweep_cursor_ = 0;
  size_t sweep_end_ = 0;
  mutable AwaitedRows awaited_;

  // Shared with the RowPins, which may outlive the table.
  std::shared_ptr<PinCounts> pins_ = std::make_shared<PinCounts>();
  Hand evicting_hand_;
  Hand cleaning_hand_;
};

}  // namespace paramo
