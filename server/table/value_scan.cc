#include "server/table/value_scan.h"

#include <algorithm>
#include <span>

#include "common/store/runs/record.h"
#include "server/table/admission.h"

namespace paramo {
namespace {

// Rows may be evicted and fetched back between two batches, but only from a
// table that is close to its budget.
bool MayEvict(const TableShard& table) {
  return table.cold(TableShard::Part::kRows) > 0 ||
         table.resident_bytes() > table.budget() / 2;
}

void Append(const TableShard& table, absl::string_view record,
            ValueScan::Batch& batch) {
  const uint32_t dim = table.config().dim;
  batch.keys.push_back(RecordKey(record));
  batch.values.resize(batch.values.size() + dim);
  CodecOf(table.config().storage)
      .decode(reinterpret_cast<const uint8_t*>(record.data()) +
                  RowLayout::value_offset(),
              dim, &batch.values[batch.values.size() - dim]);
}

// Slots are contiguous within a slab, and a prefetch past its end is harmless.
const std::byte* ValuesWithPrefetch(const RowPool& rows, uint32_t row) {
  constexpr size_t kSlotsAhead = 24;
  const std::byte* values = rows.Row(row) + RowLayout::value_offset();
  const std::byte* ahead = values + kSlotsAhead * rows.stride();
  for (size_t at = 0; at < 192; at += 64) __builtin_prefetch(ahead + at);
  return values;
}

void CopySlots(const TableShard& table, uint64_t first, uint64_t end,
               ValueScan::Batch& batch) {
  const RowPool& rows = table.pool(TableShard::Part::kRows);
  const size_t dim = table.config().dim;
  const Codec& codec = CodecOf(table.config().storage);
  // Consecutive batches have about the same size, so this rarely writes.
  batch.keys.resize(end - first);
  batch.values.resize((end - first) * dim);
  size_t count = 0;
  const auto copy = [&](uint32_t row) {
    batch.keys[count] = rows.Header(row).key;
    codec.decode(
        reinterpret_cast<const uint8_t*>(ValuesWithPrefetch(rows, row)), dim,
        &batch.values[count++ * dim]);
  };
  rows.ForEach(copy, first, end);
  batch.keys.resize(count);
  batch.values.resize(count * dim);
}

void CopyScreened(const TableShard& table, uint64_t first, uint64_t end,
                  const ValueScan::Screen& screen, ValueScan::Batch& batch) {
  const RowPool& rows = table.pool(TableShard::Part::kRows);
  batch.keys.clear();
  batch.values.clear();
  const auto copy = [&](uint32_t row) {
    Append(table, rows.Record(row), batch);
  };
  std::array<const float*, 4> group = {};
  size_t count = 0;
  uint64_t group_first = first;
  const auto add = [&](uint32_t row) {
    group[count++] =
        reinterpret_cast<const float*>(ValuesWithPrefetch(rows, row));
    if (count < group.size()) return;
    if (screen(group)) rows.ForEach(copy, group_first, row + 1);
    count = 0;
    group_first = row + 1;
  };
  rows.ForEach(add, first, end);
  rows.ForEach(copy, group_first, end);
}

}  // namespace

absl::Status ValueScan::Prepare() {
  return stored_.has_value() ? stored_->Prepare() : absl::OkStatus();
}

absl::Status ValueScan::Take(const TableShard& table, Batch& batch) {
  if (position_.slots_left > 0) {
    TakeResident(table, batch);
    done_ = position_.slots_left == 0 && !position_.reads_store;
    return absl::OkStatus();
  }
  batch.keys.clear();
  batch.values.clear();
  return TakeStored(table, batch);
}

bool ValueScan::TakeKeys(const TableShard& table, std::span<const Key> keys,
                         Batch& batch) {
  batch.keys.clear();
  batch.values.clear();
  const RowPool& rows = table.pool(TableShard::Part::kRows);
  for (const Key key : keys) {
    if (const uint32_t row = rows.Find(key); row != kNoRow) {
      Append(table, rows.Record(row), batch);
    } else if (table.MayBeCold(key)) {
      return false;
    }
  }
  return true;
}

void ValueScan::TakeResident(const TableShard& table, Batch& batch) {
  position_.reads_store = position_.reads_store || MayEvict(table);
  const RowPool& rows = table.pool(TableShard::Part::kRows);
  const uint64_t end = std::min(position_.slots_left, rows.slots());
  const uint64_t slots = std::max<size_t>(batch_bytes_ / rows.stride(), 1);
  position_.slots_left = end - std::min(end, slots);
  if (screen_ != nullptr && table.config().storage == Storage::kF32) {
    CopyScreened(table, position_.slots_left, end, screen_, batch);
  } else {
    CopySlots(table, position_.slots_left, end, batch);
  }
}

absl::Status ValueScan::TakeStored(const TableShard& table, Batch& batch) {
  if (!stored_.has_value()) {
    stored_.emplace(batch_bytes_).BeginStored(table, position_.next_key);
    return absl::OkStatus();
  }
  absl::Status status;
  const std::optional<Key> passed =
      stored_->Take(table, [&](absl::string_view record) {
        if (IsPendingRecord(record)) return;
        status.Update(table.CheckRecord(record));
        if (status.ok()) Append(table, record, batch);
      });
  if (passed.has_value()) position_.next_key = *passed + 1;
  done_ = stored_->done();
  return status;
}

}  // namespace paramo
