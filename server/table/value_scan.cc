#include "server/table/value_scan.h"

#include <algorithm>

#include "server/store/record.h"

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

}  // namespace

absl::Status ValueScan::Prepare() {
  return stored_.has_value() ? stored_->Prepare() : absl::OkStatus();
}

absl::Status ValueScan::Take(const TableShard& table, Batch& batch) {
  batch.keys.clear();
  batch.values.clear();
  if (position_.slots_left > 0) {
    TakeResident(table, batch);
    done_ = position_.slots_left == 0 && !position_.reads_store;
    return absl::OkStatus();
  }
  return TakeStored(table, batch);
}

void ValueScan::TakeResident(const TableShard& table, Batch& batch) {
  position_.reads_store = position_.reads_store || MayEvict(table);
  const RowPool& rows = table.pool(TableShard::Part::kRows);
  const uint64_t end = std::min(position_.slots_left, rows.slots());
  const uint64_t slots = std::max<size_t>(batch_bytes_ / rows.stride(), 1);
  position_.slots_left = end - std::min(end, slots);
  rows.ForEach([&](uint32_t row) { Append(table, rows.Record(row), batch); },
               position_.slots_left, end);
}

absl::Status ValueScan::TakeStored(const TableShard& table, Batch& batch) {
  if (!stored_.has_value()) {
    stored_.emplace(batch_bytes_).BeginStored(table, position_.next_key);
    return absl::OkStatus();
  }
  absl::Status status;
  const std::optional<Key> passed =
      stored_->Take(table, [&](absl::string_view record) {
        if (table.IsPendingRecord(record)) return;
        status.Update(table.CheckRecord(record));
        if (status.ok()) Append(table, record, batch);
      });
  if (passed.has_value()) position_.next_key = *passed + 1;
  done_ = stored_->done();
  return status;
}

}  // namespace paramo
