#include "server/table/row_pool.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "common/base/check.h"
#include "common/mem/prefetch.h"

namespace paramo {
namespace {

// A table that is all dirty, or all in use, must not hold the strand.
constexpr size_t kLooksPerEviction = 64;

constexpr size_t kTurnsMax = UseCredit::kPassesMax + 1;
// A hand takes the next record regardless, so that a pool whose records are all
// used often still makes room promptly.
constexpr int kSparedMax = 32;
// Their cache misses overlap.
constexpr size_t kEvictedTogether = 32;
// A shrinking pool releases its index and its pins too, which are a quarter of
// the memory of narrow rows.
constexpr uint32_t kSlotsPerTrim = 256;

}  // namespace

size_t RowPool::bytes() const {
  return arena_.bytes() + index_.bytes() + 3 * live_.bytes() + uses_.bytes() +
         pins_->bytes() + awaited_.bytes();
}

uint32_t RowPool::Allocate() {
  const uint32_t row = arena_.Take();
  if (row / 64 == live_.size()) {
    for (Bits* bits : {&live_, &dirty_, &flushing_}) bits->Cover(row / 64 + 1);
  }
  if (row < uses_.size()) uses_[row] = {};
  // These misses overlap with filling the record. New keys come in groups, and
  // the next one usually gets the next slot.
  __builtin_prefetch(&live_[row / 64], /*rw=*/1);
  Prefetch(arena_.Row(row), 2 * stride_);
  return row;
}

void RowPool::Link(uint32_t row) {
  index_.Insert(RowIndex::HashOf(Header(row).key), row, arena_);
  live_[row / 64] |= BitOf(row);
  ++size_;
}

void RowPool::Remove(uint32_t row) {
  index_.Erase(RowIndex::HashOf(Header(row).key), row);
  live_[row / 64] &= ~BitOf(row);
  --size_;
  awaited_.Remove(row);
  SetClean(row);
  if (!Has(flushing_, row)) arena_.Free(row);
}

void RowPool::SetClean(uint32_t row) {
  dirty_count_ -= IsDirty(row) ? 1 : 0;
  dirty_[row / 64] &= ~BitOf(row);
}

uint32_t RowPool::NextToSweep(size_t& looks) {
  if (dirty_count_ == 0) sweep_cursor_ = sweep_end_;
  while (sweep_cursor_ < sweep_end_ && looks > 0) {
    const size_t word = sweep_cursor_ / 64;
    const uint64_t ahead =
        dirty_[word] & (~uint64_t{0} << (sweep_cursor_ % 64));
    if (ahead == 0) {
      sweep_cursor_ = (word + 1) * 64;
      looks -= std::min(looks, sizeof(ahead));
      continue;
    }
    const size_t row = word * 64 + __builtin_ctzll(ahead);
    sweep_cursor_ = row + 1;
    if (row < sweep_end_) return static_cast<uint32_t>(row);
  }
  return kNoRow;
}

uint32_t RowPool::NextToClean(size_t& looks) {
  looks = std::min<size_t>(looks, kTurnsMax * slots());
  return AdvanceHand(cleaning_hand_, Wanted::kDirty, looks);
}

// Leaves out the records in flush.
uint64_t RowPool::BitsOf(Wanted wanted, size_t word) const {
  const uint64_t settled = live_[word] & ~flushing_[word];
  if (wanted == Wanted::kDirty) return settled & dirty_[word];
  const uint64_t clean = settled & ~dirty_[word];
  return wanted == Wanted::kClean ? clean : clean & ~awaited_.BitsAt(word);
}

// The next wanted record that has no credit left.
uint32_t RowPool::AdvanceHand(Hand& hand, Wanted wanted, size_t& looks) {
  while (looks > 0 && size_ > 0) {
    if (hand.at >= slots()) hand.at = 0;
    const size_t word = hand.at / 64;
    const uint64_t ahead =
        BitsOf(wanted, word) & (~uint64_t{0} << (hand.at % 64));
    const size_t next = std::min<size_t>(
        word * 64 + (ahead == 0 ? 64 : __builtin_ctzll(ahead) + 1), slots());
    looks -= std::min(looks, next - hand.at);
    hand.at = next;
    if (ahead == 0) continue;
    const auto row = static_cast<uint32_t>(next - 1);
    if (row >= uses_.size() || !uses_[row].Spend() ||
        ++hand.spared > kSparedMax) {
      hand.spared = 0;
      return row;
    }
  }
  return kNoRow;
}

void RowPool::StartFlush(uint32_t row) {
  PARAMO_CHECK(!Has(flushing_, row));
  SetClean(row);
  flushing_[row / 64] |= BitOf(row);
  ++flushing_count_;
}

void RowPool::EndFlush(uint32_t row, bool stored) {
  flushing_[row / 64] &= ~BitOf(row);
  --flushing_count_;
  if (!IsLive(row)) {
    arena_.Free(row);
  } else if (!stored) {
    SetDirty(row);
  }
}

void RowPool::SetBudget(uint64_t records, uint64_t slots) {
  awaited_.SetLimit(KeptRecordsMax(records));
  arena_.SetRowsWanted(slots);
}

void RowPool::CountUse(uint32_t row, RowUse use) const {
  if (row >= uses_.size()) uses_.Cover(slots());
  uses_[row].Add(use);
  if (use == RowUse::kUpdate) {
    awaited_.Remove(row);
  } else if (use == RowUse::kRead && !IsDirty(row)) {
    awaited_.Add(row);
  }
}

RowPins::Set RowPool::NewPins() {
  pins_->Cover(slots());
  return RowPins::Set(pins_);
}

size_t RowPool::Evict(size_t count, absl::FunctionRef<void(uint32_t)> before,
                      const ProtectedKeys* kept) {
  const Wanted wanted =
      awaited() + count > size_ ? Wanted::kClean : Wanted::kCleanAndIdle;
  count = std::min<size_t>(count, size_ - dirty_count_);
  size_t looks = std::min<size_t>(
      kTurnsMax * slots(), std::max<size_t>(count, 2) * kLooksPerEviction);
  // The hand needs further turns only to spend the credit of evictable records.
  size_t later_looks = looks - std::min<size_t>(looks, slots());
  looks -= later_looks;
  const auto count_evictable = [&] {
    size_t evictable = 0;
    for (size_t word = 0; word * 64 < slots(); ++word) {
      uint64_t stored = BitsOf(wanted, word);
      for (; stored != 0; stored &= stored - 1) {
        const auto row =
            static_cast<uint32_t>(word * 64 + __builtin_ctzll(stored));
        if (IsPinned(row)) continue;
        if (kept == nullptr || !kept->Contains(Header(row).key)) ++evictable;
      }
    }
    return evictable;
  };
  size_t evicted = 0;
  while (evicted < count && looks + later_looks > 0 && size_ > 0) {
    if (looks == 0) {
      looks = std::exchange(later_looks, 0);
      count = std::min(count, evicted + count_evictable());
    }
    uint32_t chosen[kEvictedTogether];
    size_t n = 0;
    while (n < std::min(kEvictedTogether, count - evicted)) {
      const uint32_t row = AdvanceHand(evicting_hand_, wanted, looks);
      if (row == kNoRow) break;
      if (IsPinned(row)) continue;
      live_[row / 64] &= ~BitOf(row);  // so that the hand does not return to it
      Prefetch(Row(row), record_bytes_);
      chosen[n++] = row;
    }
    for (size_t i = 0; i < n; ++i) {
      const Key& key = Header(chosen[i]).key;
      PrefetchKey(key);
      if (kept != nullptr) kept->Prefetch({&key, 1});
    }
    for (size_t i = 0; i < n; ++i) {
      if (kept != nullptr && kept->Contains(Header(chosen[i]).key)) {
        live_[chosen[i] / 64] |= BitOf(chosen[i]);
        continue;
      }
      before(chosen[i]);
      Remove(chosen[i]);
      ++evicted;
    }
  }
  return evicted;
}

size_t RowPool::Shrink(uint64_t bytes, size_t count,
                       absl::FunctionRef<void(uint32_t, uint32_t)> moved) {
  size_t released = 0;
  while (released < count && arena_.freed() > 0 && slots() * stride_ > bytes) {
    const auto last = static_cast<uint32_t>(slots() - 1);
    if (Has(flushing_, last)) break;
    if (IsLive(last)) {
      // A slot behind the cursor would hide the record from the sweep.
      if (SweepAwaits(last) || IsPinned(last)) break;
      const uint32_t to = Allocate();
      std::memcpy(Row(to), Row(last), record_bytes_);
      if (IsDirty(last)) SetDirty(to);
      if (last < uses_.size()) uses_[to] = uses_[last];
      if (awaited_.Contains(last)) awaited_.Add(to);
      Remove(last);
      Link(to);
      moved(last, to);
    }
    arena_.PopFree();
    sweep_end_ = std::min<size_t>(sweep_end_, last);
    ++released;
    if (last % kSlotsPerTrim == 0) {
      index_.ShrinkNextPart(arena_);
      pins_->TrimZeros(slots());
    }
  }
  arena_.FitOnlyBlock();
  return released;
}

}  // namespace paramo
