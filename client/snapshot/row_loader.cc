#include "client/snapshot/row_loader.h"

#include <algorithm>
#include <chrono>
#include <cstring>
#include <utility>

#include "client/core/core.h"
#include "client/snapshot/results.h"
#include "client/snapshot/snapshot_reader.h"
#include "common/base/row_tag.h"
#include "common/base/status.h"

namespace paramo::client {
namespace {

constexpr size_t kBatchBytes = 4 << 20;  // the largest row has less than 1 MiB
constexpr std::chrono::milliseconds kCheckInterval{50};

}  // namespace

RowLoader::RowLoader(Cluster& cluster, const Table& table, Options options)
    : cluster_(cluster),
      table_(table),
      dim_(table.dim()),
      slot_floats_(SlotFloats(table.info().spec)),
      batch_rows_(kBatchBytes / RowRecordBytes(dim_, slot_floats_)),
      options_(std::move(options)),
      batches_(options_.batches) {}

RowLoader::~RowLoader() {
  for (Batch& batch : batches_) {
    if (batch.pending) (void)batch.pending->get();
  }
}

absl::Status RowLoader::AddRow(const char* record) {
  const RecordHeader header = RecordHeader::Of(record);
  const auto* values = reinterpret_cast<const float*>(record + sizeof header);
  const float* slots = values + dim_;
  RowBatch& rows = batches_[current_].rows;
  if (rows.values.capacity() == 0) {  // growing would copy and touch it twice
    rows.values.reserve(batch_rows_ * dim_);
    rows.slots.reserve(options_.moments ? batch_rows_ * slot_floats_ : 0);
  }
  rows.keys.push_back(header.key);
  rows.values.insert(rows.values.end(), values, slots);
  if (options_.moments) {
    rows.slots.insert(rows.slots.end(), slots, slots + slot_floats_);
  }
  if (const float tag = DecodeRowTag(header.tag); tag > 0) {
    batches_[current_].tagged_keys.push_back(header.key);
    batches_[current_].tags.push_back(tag);
  }
  const uint32_t aged =
      std::min(header.last_use + options_.age_seconds, options_.now_seconds);
  rows.counters.push_back({.step = options_.moments ? header.step : 0,
                           .count = header.count,
                           .last_use = std::max(header.last_use, aged)});
  return rows.keys.size() < batch_rows_ ? absl::OkStatus() : Rotate();
}

absl::Status RowLoader::AddDeletion(const char* record) {
  std::vector<uint64_t>& keys = batches_[current_].rows.keys;
  std::memcpy(&keys.emplace_back(), record, kDeletionRecordBytes);
  return keys.size() < batch_rows_ ? absl::OkStatus() : Rotate();
}

absl::Status RowLoader::Flush() {
  for (size_t i = 0; i < batches_.size(); ++i) PARAMO_RETURN_IF_ERROR(Rotate());
  return absl::OkStatus();
}

absl::Status RowLoader::Rotate() {
  Batch& batch = batches_[current_];
  if (const RowBatch& rows = batch.rows; !rows.keys.empty()) {
    std::vector<PushPart> parts = {PushPart(table_, rows.keys, rows.values)};
    if (rows.values.empty()) {
      parts[0].AsDelete();
    } else {
      parts[0].AsAssign(rows.state());
    }
    if (!batch.tags.empty()) {  // each shard applies the parts in order
      parts.emplace_back(table_, batch.tagged_keys, batch.tags).AsTags();
    }
    batch.pending = options_.session == nullptr
                        ? cluster_.PushAsync(parts)
                        : cluster_.core().Push(parts, {}, options_.session, {});
  }
  current_ = (current_ + 1) % batches_.size();
  Batch& next = batches_[current_];
  if (!next.pending) return absl::OkStatus();
  while (options_.check && !next.pending->wait_for(kCheckInterval)) {
    PARAMO_RETURN_IF_ERROR(options_.check());
  }
  const Status status = next.pending->get().status();
  next.pending.reset();
  next.rows.keys.clear();
  next.rows.values.clear();
  next.rows.slots.clear();
  next.rows.counters.clear();
  next.tagged_keys.clear();
  next.tags.clear();
  return ToAbsl(status);
}

}  // namespace paramo::client
