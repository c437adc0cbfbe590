// TableShard: changes that bypass the rule (assign, delete, admission, expiry),
// and reading rows with their state.
#include <algorithm>
#include <cstring>

#include "common/base/check.h"
#include "server/table/row_finder.h"
#include "server/table/table_shard.h"

namespace paramo {
namespace {

// The end of a row in a section with wire::Form::kCounters.
struct Counters {
  uint32_t step = 0;
  uint32_t count = 0;
  uint32_t last_use = 0;
};
static_assert(sizeof(Counters) == wire::Form::kCounterBytes);

// The bytes before the counters, laid out as they are behind a RowHeader.
size_t FloatBytes(const RowLayout& layout, wire::Form form) {
  return form.has(wire::Form::kSlots)
             ? layout.record_bytes() - RowLayout::value_offset()
             : layout.value_bytes();
}

RowHeader CopyHeader(absl::Span<const uint8_t> record) {
  RowHeader header{};
  std::memcpy(&header, record.data(), sizeof(header));
  return header;
}

}  // namespace

ApplyResult TableShard::Edit(absl::Span<const Key> keys,
                             const float* const* rows, const PushStamp& stamp) {
  constexpr size_t kKeysAhead = 8;
  ApplyResult result;
  for (size_t i = 0; i < keys.size(); ++i) {
    if (i + kKeysAhead < keys.size()) {
      index_.Prefetch(RowIndex::HashOf(keys[i + kKeysAhead]));
    }
    const Key key = keys[i];
    const uint32_t row = index_.Find(key, RowIndex::HashOf(key), arena_);
    PARAMO_CHECK(row != kNoRow || !IsCold(key));
    const auto old = row != kNoRow ? RecordOf(row) : ReadRecord(key);
    if (stamp.replaying && !old.empty() && CopyHeader(old).lsn >= stamp.lsn) {
      continue;
    }
    if (stamp.form.has(wire::Form::kDelete)) {
      if (old.empty()) continue;
      if (observer_ != nullptr) observer_->BeforeDelete(old, stamp.lsn);
      Remove(key, row, stamp.lsn);
      result.rows_deleted += row != kNoRow ? 1 : 0;
    } else if (row == kNoRow && this->rows() >= rows_max_) {
      ++result.rows_skipped;
    } else {
      if (observer_ != nullptr && !old.empty()) observer_->BeforeChange(old);
      Assign(key, row, reinterpret_cast<const uint8_t*>(rows[i]), stamp,
             result);
    }
  }
  if (newest_deletion_ != stamp.lsn) return result;
  // A flush of a removed row must not settle the next row with its number.
  for (uint32_t& row : in_flush_) {
    if (row != kNoRow && !IsFlushing(row)) row = kNoRow;
  }
  return result;
}

// `row` is kNoRow for a new or pending key.
void TableShard::Assign(Key key, uint32_t row, const uint8_t* from,
                        const PushStamp& stamp, ApplyResult& result) {
  const size_t float_bytes = FloatBytes(layout_, stamp.form);
  const bool has_counters = stamp.form.has(wire::Form::kCounters);
  Counters given;
  if (has_counters) std::memcpy(&given, from + float_bytes, sizeof(given));
  if (given.last_use == 0) given.last_use = stamp.last_use;
  if (given.count != 0 && given.count < config_.admit_after) {
    if (row != kNoRow) Remove(key, row, stamp.lsn);
    PutPending(key, {stamp.lsn, given.last_use, given.count});
    dirty_keys_.Add(key);
    return;
  }
  if (row == kNoRow) {
    pending_.Erase(key);
    row = TakeRow();
    std::fill_n(arena_.Row(row), layout_.record_bytes(), std::byte{0});
    HeaderOf(arena_.Row(row)).key = key;
    Link(key, row);
    ++result.rows_created;
  } else if (IsSummed(row)) {
    checksum_ -= HashOf(arena_.Row(row));
  }
  std::memcpy(ValueOf(arena_.Row(row)), from, float_bytes);
  Touch(row, stamp);
  RowHeader& header = HeaderOf(arena_.Row(row));
  header.last_use = given.last_use;
  header.count = given.count != 0 ? given.count
                                  : std::max(header.count, config_.admit_after);
  if (has_counters) header.step = given.step;
  if (IsSummed(row)) checksum_ += HashOf(arena_.Row(row));
  ++result.rows_updated;
}

// `row` is kNoRow for a pending key.
void TableShard::Remove(Key key, uint32_t row, Lsn lsn) {
  newest_deletion_ = lsn;
  dirty_keys_.Add(key);
  if (row == kNoRow) {
    pending_.Erase(key);
  } else {
    if (IsSummed(row)) checksum_ -= HashOf(arena_.Row(row));
    SetClean(row);
    flushing_[row / 64] &= ~(uint64_t{1} << (row % 64));
    if (row < places_.size()) places_[row] = {};
    index_.Erase(RowIndex::HashOf(key), row);
    arena_.Free(row);
  }
  NoteRowsMoved(1);
}

// Whether this push creates the missing row. If not, the push is only counted.
bool TableShard::Admit(Key key, const PushStamp& stamp) {
  PARAMO_CHECK(!IsCold(key));
  const std::optional<RowHeader> seen = pending_.Find(key);
  if (seen && stamp.replaying && seen->lsn >= stamp.lsn) return false;
  const uint32_t count = seen ? seen->count + 1 : 1;
  if (stamp.initial || count >= config_.admit_after) return true;
  if (seen && observer_ != nullptr) observer_->BeforeChange(ReadRecord(key));
  PutPending(key, {stamp.lsn, stamp.last_use, count});
  dirty_keys_.Add(key);
  return false;
}

void TableShard::PutPending(Key key, const PendingKeys::Entry& entry) {
  pending_.Put(key, entry);
  newest_lsn_ = std::max(newest_lsn_, entry.lsn);
  NoteRowsMoved(1);
}

// False: the record is not that of a pending key.
bool TableShard::RestorePending(absl::Span<const uint8_t> record) {
  if (record.size() < sizeof(RowHeader)) return false;
  const RowHeader header = CopyHeader(record);
  if (header.count >= config_.admit_after) return false;
  PutPending(header.key, {header.lsn, header.last_use, header.count});
  return true;
}

void TableShard::ForEachExpired(size_t slice, uint32_t now,
                                absl::FunctionRef<void(Key)> visit) const {
  // Both times are rounded down, so equality could be up to a second early.
  const auto check = [&](Key key, uint32_t last_use) {
    if (uint64_t{last_use} + config_.expire_after_seconds < now) visit(key);
  };
  // Slices take turns in runs, so that they do not shift as the table grows.
  constexpr uint64_t kRun = 256;
  for (uint64_t first = slice * kRun; first < arena_.rows();
       first += kKeyMapParts * kRun) {
    const uint64_t end = std::min(first + kRun, arena_.rows());
    for (auto row = static_cast<uint32_t>(first); row < end; ++row) {
      const RowHeader& header = HeaderOf(arena_.Row(row));
      if (!arena_.IsFree(row)) check(header.key, header.last_use);
    }
  }
  cold_last_use_.ForEachIn(slice, check);
  pending_.entries().ForEachIn(slice,
                               [&](Key key, const PendingKeys::Entry& entry) {
                                 check(key, entry.last_use);
                               });
}

absl::Span<const uint8_t> TableShard::ReadRecord(Key key) const {
  const uint32_t row = index_.Find(key, RowIndex::HashOf(key), arena_);
  if (row != kNoRow) return RecordOf(row);
  const std::optional<RowHeader> pending = pending_.Find(key);
  return pending ? InitialRecord(*pending) : absl::Span<const uint8_t>();
}

absl::Span<const uint8_t> TableShard::InitialRecord(
    const RowHeader& header) const {
  initial_record_.resize(layout_.record_bytes());  // the slots stay zero
  std::memcpy(initial_record_.data(), &header, sizeof(header));
  config_.initializer.Fill(config_.seed, header.key,
                           &initial_record_[RowLayout::value_offset()],
                           layout_.dim());
  return initial_record_;
}

void TableShard::GatherState(absl::Span<const Key> keys, wire::Form form,
                             absl::FunctionRef<uint8_t*(size_t)> out_of) const {
  const size_t float_bytes = FloatBytes(layout_, form);
  RowFinder finder(index_, arena_, keys, sizeof(RowHeader) + float_bytes);
  for (size_t i = 0; i < keys.size(); ++i) {
    const uint32_t row = finder.Next();
    PARAMO_CHECK(row != kNoRow || !IsCold(keys[i]));
    auto record = row != kNoRow ? RecordOf(row) : ReadRecord(keys[i]);
    if (record.empty()) record = InitialRecord({keys[i], 0, 0, 0, 0, 0});
    uint8_t* out = out_of(i);
    std::memcpy(out, &record[RowLayout::value_offset()], float_bytes);
    if (!form.has(wire::Form::kCounters)) continue;
    const RowHeader header = CopyHeader(record);
    const Counters counters{header.step, header.count, header.last_use};
    std::memcpy(out + float_bytes, &counters, sizeof(counters));
  }
}

}  // namespace paramo
