// TableShard: changes that bypass the rule (assign, delete, admission, expiry),
// and reading rows with their state.
#include <algorithm>
#include <cstring>
#include <string>

#include "absl/types/span.h"
#include "common/base/random.h"
#include "common/base/row_tag.h"
#include "common/store/runs/record.h"
#include "server/table/admission.h"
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

// The bytes before the counters, laid out as they are in a wide record.
size_t FloatBytes(const RowLayout& wide, wire::Form form) {
  return form.has(wire::Form::kSlots)
             ? wide.record_bytes() - RowLayout::value_offset()
             : wide.value_bytes();
}

}  // namespace

ApplyResult TableShard::Edit(absl::Span<const Key> keys,
                             const float* const* rows, const PushStamp& stamp) {
  constexpr size_t kKeysAhead = 8;
  ApplyResult result;
  for (size_t i = 0; i < keys.size(); ++i) {
    if (i + kKeysAhead < keys.size()) rows_.PrefetchKey(keys[i + kKeysAhead]);
    const Key key = keys[i];
    const uint32_t row = rows_.Find(key);
    const absl::string_view old =
        row != kNoRow ? rows_.Record(row) : FindRecord(key).value_or("");
    if (stamp.replaying && !old.empty() && RecordLsn(old) >= stamp.lsn) {
      continue;
    }
    if (stamp.form.has(wire::Form::kDelete)) {
      if (old.empty()) continue;
      if (observer_ != nullptr) observer_->BeforeDelete(old, stamp.lsn);
      if (row != kNoRow) RemoveRow(row, stamp.lsn);
      newest_deletion_ = stamp.lsn;
      ChangeStub({key, stamp.lsn, 0, /*count=*/0, 0, 0});
      result.rows_deleted += row != kNoRow ? 1 : 0;
    } else if (stamp.form.has(wire::Form::kTags)) {
      if (row != kNoRow) SetTag(row, rows[i], stamp.lsn);
    } else if (row == kNoRow && this->rows() >= rows_max_) {
      ++result.rows_skipped;
    } else {
      Assign(key, row, reinterpret_cast<const uint8_t*>(rows[i]), stamp,
             result);
    }
  }
  return result;
}

// `row` is kNoRow for a new or pending key.
void TableShard::Assign(Key key, uint32_t row, const uint8_t* from,
                        const PushStamp& stamp, ApplyResult& result) {
  const size_t value_bytes = format_.wide().value_bytes();
  const size_t float_bytes = FloatBytes(format_.wide(), stamp.form);
  const bool has_counters = stamp.form.has(wire::Form::kCounters);
  Counters given;
  if (has_counters) std::memcpy(&given, from + float_bytes, sizeof(given));
  if (given.last_use == 0) given.last_use = stamp.last_use;

  const bool is_pending = IsPendingCount(given.count, config_->admit_after);
  const absl::string_view old =
      observer_ == nullptr ? "" : FindRecord(key).value_or("");
  // A snapshot omits the pending key if admission is off by then.
  if (!old.empty() && is_pending && row != kNoRow) {
    observer_->BeforeDelete(old, stamp.lsn);
  } else if (!old.empty()) {
    observer_->BeforeChange(old);
  }
  if (is_pending) {
    const RowHeader pending{key, stamp.lsn, given.last_use, given.count, 0, 0};
    if (row != kNoRow) {
      BeforePoolChange({Part::kRows, row}, pending);
      RemoveRow(row, stamp.lsn);
    }
    return ChangeStub(pending);
  }
  if (row == kNoRow) {
    if (const uint32_t stub = stubs_.Find(key); stub != kNoRow)
      RemoveStub(stub);
    row = AllocateRow();
    std::fill_n(rows_.Row(row), rows_.record_bytes(), std::byte{0});
    rows_.Header(row).key = key;
    rows_.Link(row);
    ++result.rows_created;
  } else if (IsSummed(row)) {
    checksum_ -= HashOf(rows_.Row(row));
  }
  format_.SetValue(from, rows_.Row(row));
  std::memcpy(rows_.Row(row) + layout().slots_offset(), from + value_bytes,
              float_bytes - value_bytes);
  Touch(row, stamp);
  RowHeader& header = rows_.Header(row);
  header.last_use = given.last_use;
  header.count = given.count != 0
                     ? given.count
                     : std::max(header.count, config_->admit_after);
  if (has_counters) header.step = given.step;
  // A restore writes a later row of the key over an earlier one.
  if (given.count != 0) header.tag = 0;
  if (IsSummed(row)) checksum_ += HashOf(rows_.Row(row));
  ++result.rows_updated;
}

// Leaves the row's count and time of last use as they are.
void TableShard::SetTag(uint32_t row, const float* unaligned_tag, Lsn lsn) {
  float tag = 0;
  std::memcpy(&tag, static_cast<const void*>(unaligned_tag), sizeof(tag));
  if (observer_ != nullptr) observer_->BeforeChange(rows_.Record(row));
  if (IsSummed(row)) checksum_ -= HashOf(rows_.Row(row));
  RowHeader& header = rows_.Header(row);
  header.tag = EncodeRowTag(tag);
  header.lsn = lsn;
  rows_.SetDirty(row);
  newest_lsn_ = std::max(newest_lsn_, lsn);
  if (IsSummed(row)) checksum_ += HashOf(rows_.Row(row));
}

// The caller puts a stub in its place. If the sweep misses that stub, replay
// repeats this record, whose result does not depend on the stored row.
void TableShard::RemoveRow(uint32_t row, Lsn lsn) {
  newest_deletion_ = lsn;
  if (IsSummed(row)) checksum_ -= HashOf(rows_.Row(row));
  generations_.NoteRemoved({Part::kRows, row});
  rows_.Remove(row);
  row_budget_.NoteChange();
}

// Whether this push creates the missing row. If not, the push is only counted.
bool TableShard::Admit(Key key, uint32_t stub, const PushStamp& stamp) {
  const uint32_t seen = stub == kNoRow ? 0 : stubs_.Header(stub).count;
  if (seen > 0 && stamp.replaying && stubs_.Header(stub).lsn >= stamp.lsn) {
    return false;
  }
  if (stamp.initial || seen + 1 >= config_->admit_after) return true;
  if (seen > 0 && observer_ != nullptr) {
    observer_->BeforeChange(stubs_.Record(stub));
  }
  ChangeStub({key, stamp.lsn, stamp.last_use, seen + 1, 0, 0});
  return false;
}

// Adds or replaces the key's stub, which becomes dirty.
void TableShard::ChangeStub(const RowHeader& header) {
  uint32_t stub = stubs_.Find(header.key);
  if (stub == kNoRow) {
    stub = AddStub(header);
  } else {
    CountPending(std::exchange(stubs_.Header(stub), header), -1);
  }
  CountPending(header, +1);
  stubs_.SetDirty(stub);
  if (budgeted()) stubs_.CountUse(stub, RowUse::kUpdate);
  newest_lsn_ = std::max(newest_lsn_, header.lsn);
}

uint32_t TableShard::AddStub(const RowHeader& header) {
  const uint32_t stub = stubs_.Allocate();
  stubs_.Header(stub) = header;
  stubs_.Link(stub);
  stub_budget_.NoteChange();
  return stub;
}

// The caller puts a dirty row in its place.
void TableShard::RemoveStub(uint32_t stub) {
  BeforePoolChange({Part::kStubs, stub}, stubs_.Header(stub));
  CountPending(stubs_.Header(stub), -1);
  generations_.NoteRemoved({Part::kStubs, stub});
  stubs_.Remove(stub);
  stub_budget_.NoteChange();
}

// The sweep may miss the key's new record. It therefore stores `stub`, or keeps
// the runs that have the old record.
void TableShard::BeforePoolChange(RecordSlot slot, const RowHeader& stub) {
  if (pool(slot.part).SweepAwaits(slot.number)) {
    owed_.push_back(stub);
  } else {
    sweep_.keeps_after =
        std::min(sweep_.keeps_after, generations_.SequenceBefore(slot));
  }
  NoteMove(stub.key);
}

std::shared_ptr<std::vector<Key>> TableShard::WatchMoves() const {
  std::erase_if(move_lists_, [](const auto& list) { return list.expired(); });
  auto list = std::make_shared<std::vector<Key>>();
  move_lists_.push_back(list);
  return list;
}

void TableShard::NoteMove(Key key) {
  for (const auto& list : move_lists_) {
    if (const auto keys = list.lock()) keys->push_back(key);
  }
}

void TableShard::CountPending(const RowHeader& stub, int sign) {
  if (stub.count == 0) return;
  pending_keys_ += sign;
  other_checksum_ +=
      sign * Mix64(Mix64(Mix64(stub.key) ^ stub.lsn) ^ stub.count);
}

void TableShard::ForEachExpired(uint64_t first, uint64_t end, uint32_t now,
                                absl::FunctionRef<void(Key)> visit) const {
  for (const RowPool* pool : {&rows_, &stubs_}) {
    const auto check = [&](uint32_t row) {
      const RowHeader& header = pool->Header(row);
      if ((pool == &rows_ || header.count > 0) &&
          IsExpired(header.last_use, now)) {
        visit(header.key);
      }
    };
    pool->ForEach(check, first, end);
  }
}

void TableShard::GatherState(absl::Span<const Key> keys, wire::Form form,
                             absl::FunctionRef<uint8_t*(size_t)> out_of) const {
  const size_t float_bytes = FloatBytes(format_.wide(), form);
  RowFinder finder = rows_.Finder(keys, rows_.record_bytes());
  std::string wide;
  for (size_t i = 0; i < keys.size(); ++i) {
    const uint32_t row = finder.Next();
    if (form.has(wire::Form::kTags)) {
      const float tag = row != kNoRow ? DecodeRowTag(rows_.Header(row).tag) : 0;
      std::memcpy(out_of(i), &tag, sizeof(tag));
      continue;
    }
    absl::string_view record =
        row != kNoRow ? rows_.Record(row) : FindRecord(keys[i]).value_or("");
    RowHeader header{keys[i], 0, 0, 0, 0, 0};
    if (record.empty()) {
      record = {reinterpret_cast<const char*>(&header), sizeof(header)};
    } else {
      header = CopyHeader(record);
      header.count = ReportedCount(record, config_->admit_after);
    }
    if (row == kNoRow || format_.is_narrow()) {
      wide.clear();
      format_.AppendWide(record, wide);
      record = wide;
    }
    uint8_t* out = out_of(i);
    std::memcpy(out, &record[RowLayout::value_offset()], float_bytes);
    if (!form.has(wire::Form::kCounters)) continue;
    const Counters counters{header.step, header.count, header.last_use};
    std::memcpy(out + float_bytes, &counters, sizeof(counters));
  }
}

}  // namespace paramo
