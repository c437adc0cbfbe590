// TableShard: which rows are in memory, and which only in the store.
#include <algorithm>
#include <cstring>
#include <utility>

#include "common/base/check.h"
#include "common/base/status.h"
#include "common/mem/prefetch.h"
#include "server/table/row_finder.h"
#include "server/table/table_shard.h"

namespace paramo {
namespace {

// Rows looked at for each that may be evicted: a table that is all dirty, or
// all in use, must not hold the strand either.
constexpr size_t kLooksPerRow = 64;

// How often Evict may have to come past a row. Under Zipf 1.0, a tenth of a
// million rows in memory, batches of 1,024: 1 misses 0.214 of the rows asked
// for, 3 0.206, more no less; the best that could be chosen 0.160.
constexpr uint8_t kUsesMax = 3;

constexpr size_t kEvictedTogether = 32;

// A cold row comes back when it is pulled twice within so many pulls of cold
// rows: a quarter as many as there are in memory.
size_t RecentPulls(uint64_t resident_rows) {
  return std::max<size_t>(resident_rows / 4, 1024);
}

}  // namespace

void TableShard::UpdateBudget(uint32_t shard_count, RowMemory* memory) {
  budget_ =
      config_.memory_budget > 0 ? BudgetOf(config_, shard_count) : kUnlimited;
  const bool altered = std::exchange(configured_budget_, budget_) != budget_;
  if (memory == nullptr) return;
  const bool first = account_ == nullptr;
  if (first) account_ = std::make_unique<RowMemory::Account>(*memory);
  if (first || altered) ReportUsage();
  // A table within its share keeps the faster path that pins no rows.
  const uint64_t share = memory->share();
  if (std::max(rows(), arena_.rows()) * layout_.stride() > share) {
    budget_ = std::min(budget_, share);
  }
}

void TableShard::FitBudget(uint32_t shard_count, RowMemory* memory) {
  UpdateBudget(shard_count, memory);
  Evict(budget_, resident_rows());
  Shrink(budget_, arena_.rows());
}

// A report takes a lock of the server and walks the parts of the index, so it
// is made once per block of a small table and per 0.4 % of a large one.
void TableShard::NoteRowsMoved(size_t rows) {
  if (account_ == nullptr || rows == 0) return;
  unreported_bytes_ += rows * layout_.stride();
  if (arena_.rows() == 1 ||
      unreported_bytes_ >= std::max(kBlockUnitBytes, arena_.bytes() / 256)) {
    ReportUsage();
  }
}

void TableShard::ReportUsage() {
  unreported_bytes_ = 0;
  // The slots of deleted rows count until Shrink releases them.
  const uint64_t row_bytes = std::max(rows(), arena_.rows()) * layout_.stride();
  // RocksDB keeps 10 filter bits per row and an index entry per 8 KiB in
  // memory, for each of about two stored versions.
  const uint64_t in_store = (rows() + pending_keys()) * 3 + row_bytes / 128;
  const uint64_t first_block = rows() > 0 ? kBlockUnitBytes : 0;
  account_->Set(
      {.rows = arena_.rows() * layout_.stride(),
       .demand = std::min(row_bytes, configured_budget_),
       .overhead = bytes() - arena_.bytes() + first_block + in_store});
}

size_t TableShard::Shrink(uint64_t bytes, size_t rows_max) {
  size_t released = 0;
  while (released < rows_max && arena_.freed() > 0 &&
         arena_.rows() * layout_.stride() > bytes) {
    const auto last = static_cast<uint32_t>(arena_.rows() - 1);
    if (!arena_.IsFree(last) && !TryMoveToFreeSlot(last)) break;
    arena_.PopFree();
    summed_ = std::min<size_t>(summed_, last);
    sweep_end_ = std::min<size_t>(sweep_end_, last);
    ++released;
  }
  NoteRowsMoved(released);
  return released;
}

bool TableShard::TryMoveToFreeSlot(uint32_t row) {
  const uint64_t bit = uint64_t{1} << (row % 64);
  const bool dirty = (dirty_[row / 64] & bit) != 0;
  // A slot behind the cursor would hide the row from the sweep.
  const bool awaited = dirty && sweep_cursor_ <= row && row < sweep_end_;
  if (awaited || IsPinned(row) || (flushing_[row / 64] & bit) != 0) {
    return false;
  }
  const uint32_t to = TakeRow();
  std::memcpy(arena_.Row(to), arena_.Row(row), layout_.record_bytes());
  if (IsSummed(to) && !IsSummed(row)) checksum_ += HashOf(arena_.Row(to));
  if (dirty) SetDirty(to);
  SetClean(row);
  const auto carry = [&](auto& by_row) {
    if (by_row.size() <= row) by_row.resize(size_t{row} + 1);
    by_row[to] = std::exchange(by_row[row], {});
  };
  carry(places_);
  carry(uses_);
  const Key key = HeaderOf(arena_.Row(to)).key;
  index_.Erase(RowIndex::HashOf(key), row);
  arena_.Free(row);
  Link(key, to);
  return true;
}

RowPins TableShard::Pin(absl::Span<const Key> keys, std::vector<Key>& missing,
                        Look look) {
  const size_t rows_max = arena_.rows() + keys.size();  // if all come back
  if (pins_->size() < rows_max) pins_->resize(rows_max);
  if (uses_.size() < rows_max) uses_.resize(rows_max);
  std::vector<uint32_t> held;
  held.reserve(keys.size());
  absent_.clear();
  RowFinder finder(index_, arena_, keys, sizeof(RowHeader));
  for (uint32_t i = 0; i < keys.size(); ++i) {
    const uint32_t row = finder.Next();
    if (row == kNoRow) {
      absent_.push_back(i);
      continue;
    }
    if (look == Look::kFirst) CountUse(row);
    held.push_back(row);
  }
  for (const uint32_t i : absent_) cold_.Prefetch(keys[i]);
  for (const uint32_t i : absent_) {
    const uint32_t row = Recall(keys[i]);
    row == kNoRow ? missing.push_back(keys[i]) : held.push_back(row);
  }
  for (const uint32_t row : held) ++(*pins_)[row];
  return RowPins(pins_, std::move(held));
}

void TableShard::CountUse(uint32_t row) {
  if (uses_.size() < arena_.rows()) uses_.resize(arena_.rows());
  if (uses_[row] < kUsesMax) ++uses_[row];
}

bool TableShard::TryGather(absl::Span<const Key> keys, const Codec& codec,
                           absl::FunctionRef<uint8_t*(size_t)> out_of) {
  absent_.clear();
  RowFinder finder(index_, arena_, keys, layout_.slots_offset());
  for (uint32_t i = 0; i < keys.size(); ++i) {
    const uint32_t row = finder.Next();
    if (row == kNoRow) {
      absent_.push_back(i);
      continue;
    }
    CountUse(row);
    codec.encode(ValueOf(arena_.Row(row)), layout_.dim(), 0, out_of(i));
  }
  for (const uint32_t i : absent_) cold_.Prefetch(keys[i]);
  return std::all_of(absent_.begin(), absent_.end(), [&](uint32_t i) {
    return GatherAbsent(keys[i], codec, out_of(i));
  });
}

// A row that was not in memory when the pull began: it is cold, or was never
// made, or was named before and is back since. False: it has to be waited for.
bool TableShard::GatherAbsent(Key key, const Codec& codec, uint8_t* out) {
  const float* value = nullptr;
  if (const SpillPlace* place = cold_.Find(key)) {
    value = Glance(key, *place);
    if (value == nullptr) return false;
  } else if (const std::byte* row = Find(key)) {
    value = ValueOf(row);
  } else {
    WriteInitial(key, codec, decoded_, out);
    return true;
  }
  codec.encode(value, layout_.dim(), 0, out);
  return true;
}

// The value of a cold row, until the next call; null: the spill file does not
// give it without waiting.
const float* TableShard::Glance(Key key, SpillPlace place) {
  pulled_cold_.Reserve(RecentPulls(resident_rows()));
  if (pulled_cold_.SeenAgain(key)) {
    const uint32_t row = Recall(key);
    return row == kNoRow ? nullptr : ValueOf(arena_.Row(row));
  }
  glanced_.resize(layout_.record_bytes());
  if (spill_ == nullptr ||
      !spill_->Read(place, RowSpill::Wait::kNever, absl::MakeSpan(glanced_))) {
    return nullptr;
  }
  auto* row = reinterpret_cast<std::byte*>(glanced_.data());
  return HeaderOf(row).key == key ? ValueOf(row) : nullptr;
}

size_t TableShard::Evict(uint64_t bytes, size_t rows_max) {
  const uint64_t rows_wanted = bytes / layout_.stride();
  size_t evicted = 0;
  size_t looks = std::min<size_t>(
      (kUsesMax + 1) * arena_.rows() + 128,
      std::clamp<size_t>(rows_max, 2, size_t{1} << 32) * kLooksPerRow);
  uint32_t chosen[kEvictedTogether];
  size_t n = 0;
  while (looks > 0 && evicted + n < rows_max &&
         resident_rows() > rows_wanted + n) {
    if (hand_ >= arena_.rows()) hand_ = 0;
    const size_t word = hand_ / 64;
    const uint64_t ahead =
        ~(dirty_[word] | flushing_[word]) & (~uint64_t{0} << (hand_ % 64));
    if (ahead == 0) {
      looks -= std::min(looks, 64 - hand_ % 64);
      hand_ = (word + 1) * 64;
      continue;
    }
    const auto row = static_cast<uint32_t>(word * 64 + __builtin_ctzll(ahead));
    looks -= std::min<size_t>(looks, row + 1 - hand_);
    hand_ = size_t{row} + 1;
    if (row >= arena_.rows() || IsPinned(row)) continue;
    if (row < uses_.size() && uses_[row] > 0) {
      --uses_[row];
      continue;
    }
    flushing_[word] |= uint64_t{1} << (row % 64);  // so it is chosen once
    Prefetch(arena_.Row(row), layout_.record_bytes());
    chosen[n++] = row;
    if (n < kEvictedTogether) continue;
    evicted += EvictRows({chosen, n});
    n = 0;
  }
  return evicted + EvictRows({chosen, n});
}

size_t TableShard::CollectLeaving(
    size_t rows_max,
    absl::FunctionRef<void(absl::Span<const uint8_t> record)> take) {
  const size_t looks =
      std::min<size_t>(kUsesMax * arena_.rows() + 1, rows_max * kLooksPerRow);
  size_t taken = 0;
  size_t passed = 0;
  while (taken < rows_max && passed < looks) {
    if (leaving_hand_ >= arena_.rows()) leaving_hand_ = 0;
    const size_t word = leaving_hand_ / 64;
    // One that is in flush already would be taken for stored when its older
    // copy is.
    const uint64_t ahead = dirty_[word] & ~flushing_[word] &
                           (~uint64_t{0} << (leaving_hand_ % 64));
    const size_t next =
        word * 64 + (ahead == 0 ? 64 : __builtin_ctzll(ahead) + 1);
    passed += next - leaving_hand_;
    leaving_hand_ = next;
    if (ahead == 0) continue;
    const auto row = static_cast<uint32_t>(next - 1);
    if (row < uses_.size() && uses_[row] > 0) {
      --uses_[row];
      continue;
    }
    take(RecordOf(row));
    HandToStore(row);
    ++taken;
  }
  return taken;
}

// Several at a time, so that their cache misses overlap. Some may be free.
size_t TableShard::EvictRows(absl::Span<const uint32_t> rows) {
  size_t evicted = 0;
  for (const uint32_t row : rows) {
    if (arena_.IsFree(row)) continue;
    const Key key = HeaderOf(arena_.Row(row)).key;
    index_.Prefetch(RowIndex::HashOf(key));
    cold_.Prefetch(key);
  }
  for (const uint32_t row : rows) {
    if (arena_.IsFree(row)) continue;
    const Key key = HeaderOf(arena_.Row(row)).key;
    const uint64_t hash = HashOf(arena_.Row(row));
    cold_checksum_ += hash;
    if (config_.expire_after_seconds > 0) {
      cold_last_use_.Insert(key, HeaderOf(arena_.Row(row)).last_use);
    }
    if (IsSummed(row)) checksum_ -= hash;
    index_.Erase(RowIndex::HashOf(key), row);
    arena_.Free(row);
    cold_.Insert(key, row < places_.size() ? std::exchange(places_[row], {})
                                           : SpillPlace());
    ++evicted;
  }
  NoteRowsMoved(evicted);
  return evicted;
}

// The number of a row that the spill file gives without waiting; kNoRow: it
// does not, or the key was never pushed.
uint32_t TableShard::Recall(Key key) {
  const SpillPlace* place = cold_.Find(key);
  if (place == nullptr) return index_.Find(key, RowIndex::HashOf(key), arena_);
  if (spill_ == nullptr || place->nowhere()) return kNoRow;
  const uint32_t row = TakeRow();
  const absl::Span<uint8_t> record(reinterpret_cast<uint8_t*>(arena_.Row(row)),
                                   layout_.record_bytes());
  if (!spill_->Read(*place, RowSpill::Wait::kNever, record) ||
      HeaderOf(arena_.Row(row)).key != key) {
    arena_.Free(row);
    return kNoRow;
  }
  TakeBack(key, row, *place);
  return row;
}

void TableShard::TakeBack(Key key, uint32_t row, SpillPlace place) {
  cold_.Erase(key);
  cold_last_use_.Erase(key);
  const uint64_t hash = HashOf(arena_.Row(row));
  cold_checksum_ -= hash;
  if (IsSummed(row)) checksum_ += hash;
  if (places_.size() < arena_.rows()) places_.resize(arena_.rows());
  places_[row] = place;
  Link(key, row);
}

absl::Status TableShard::FetchBack(absl::Span<const uint8_t> record,
                                   SpillPlace asked, SpillPlace place) {
  const bool pending =
      config_.admit_after > 1 && record.size() == sizeof(RowHeader);
  if (!pending) PARAMO_RETURN_IF_ERROR(CheckRecord(record));
  RowHeader header;
  std::memcpy(&header, record.data(), sizeof(header));
  const SpillPlace* cold = FindCold(header.key);
  if (cold == nullptr || *cold != asked) return absl::OkStatus();
  // An incoming checkpoint has stored the key as it is after a later deletion.
  if (pending) {
    if (!RestorePending(record)) return CheckRecord(record);
    cold_.Erase(header.key);
    cold_last_use_.Erase(header.key);
    return absl::OkStatus();
  }
  const uint32_t row = TakeRow();
  std::memcpy(arena_.Row(row), record.data(), record.size());
  TakeBack(header.key, row, place);
  return absl::OkStatus();
}

}  // namespace paramo
