// Assign, Delete, Read and Scan of tables and tensors.
#include "paramo/rows.h"

#include <algorithm>
#include <cstring>
#include <numeric>
#include <span>
#include <utility>

#include "client/core/core.h"
#include "client/core/key_lister.h"
#include "client/core/lifetime/caller.h"
#include "common/base/slice.h"
#include "common/routing/routing.h"
#include "common/rules/rule_table.h"
#include "paramo/tensor.h"

namespace paramo {
namespace {

Result<PushAck> Send(const PushPart& part, const PushOptions& options) {
  client::CallOptions call;
  call.deadline = options.deadline;
  return client::RunBlocking(
      [&] { return part.handle->core->Push({&part, 1}, {}, call); });
}

// Reads `part`, and the state of its rows, batch.keys, into `batch`.
Status Fetch(PullPart part, bool with_slots, std::chrono::milliseconds deadline,
             RowBatch& batch) {
  const client::TableHandle& handle = *part.handle;
  const TableSpec& spec = handle.info.spec;
  const size_t n = batch.keys.size();
  batch.values.resize(part.whole ? handle.elements : n * spec.dim);
  batch.slots.resize(with_slots ? n * SlotFloats(spec) : 0);
  batch.counters.resize(n);
  part.rows = batch.values;
  part.WithState(batch.slots, batch.counters);
  client::CallOptions call;
  call.deadline = deadline;
  return client::RunBlocking([&] {
    return handle.core->Pull({&part, 1}, handle.core->OpenedSession(), call);
  });
}

// Drops the rows that were deleted between listing and reading. One that awaits
// admission again stays, because the handle's admit_after may be outdated.
void DropMissing(RowBatch& batch) {
  const size_t n = batch.keys.size();
  const auto compact = [&](auto& items) {
    const size_t width = items.size() / n;
    size_t kept = 0;
    for (size_t i = 0; i < n; ++i) {
      if (batch.counters[i].count == 0) continue;
      if (kept != i) {
        std::copy_n(items.data() + i * width, width,
                    items.data() + kept * width);
      }
      ++kept;
    }
    items.resize(kept * width);
  };
  compact(batch.keys);
  compact(batch.values);
  compact(batch.slots);
  compact(batch.counters);  // last, because the others depend on it
}

}  // namespace

inline namespace sdk {

std::vector<Slot> SlotsOf(const TableSpec& spec) {
  std::vector<Slot> slots;
  if (const RuleInfo* rule = FindRule(spec.rule.name)) {
    for (const RuleSlot& slot : rule->slots) {
      slots.push_back({slot.name, slot.per_row ? 1 : spec.dim});
    }
  }
  return slots;
}

size_t SlotFloats(const TableSpec& spec) {
  size_t floats = 0;
  for (const Slot& slot : SlotsOf(spec)) floats += slot.floats;
  return floats;
}

Result<PushAck> Table::Assign(std::span<const uint64_t> keys,
                              std::span<const float> values,
                              const RowState& state,
                              const PushOptions& options) const {
  return Send(PushPart(*this, keys, values).AsAssign(state), options);
}

Result<PushAck> Table::Delete(std::span<const uint64_t> keys,
                              const PushOptions& options) const {
  return Send(PushPart(*this, keys, {}).AsDelete(), options);
}

Result<RowBatch> Table::Read(std::span<const uint64_t> keys,
                             const PullOptions& options) const {
  RowBatch batch;
  batch.keys.assign(keys.begin(), keys.end());
  const Status read =
      Fetch({*this, keys, {}}, /*with_slots=*/true, options.deadline, batch);
  if (!read.ok()) return read;
  return batch;
}

RowScanner Table::Scan(const ScanOptions& options) const {
  return {handle_, options};
}

std::vector<uint64_t> Table::KeyPerShard() const {
  const uint32_t shards = handle_->core->shard_count();
  std::vector<uint64_t> keys(shards, 0);
  for (uint64_t key = 1, found = 0; found < shards; ++key) {
    if (std::exchange(keys[ShardOf(info().id, key, shards)], key) == 0) ++found;
  }
  return keys;
}

Result<PushAck> Tensor::Assign(std::span<const float> values,
                               const RowState& state,
                               const PushOptions& options) const {
  return Send(PushPart(*this, values).AsAssign(state), options);
}

Result<RowBatch> Tensor::Read(const PullOptions& options) const {
  RowBatch batch;
  batch.keys.resize(handle_->blocks->order.size());
  std::iota(batch.keys.begin(), batch.keys.end(), uint64_t{0});
  const Status read =
      Fetch({*this, {}}, /*with_slots=*/true, options.deadline, batch);
  if (!read.ok()) return read;
  return batch;
}

RowScanner::RowScanner(std::shared_ptr<const client::TableHandle> handle,
                       const ScanOptions& options)
    : handle_(std::move(handle)),
      options_(options),
      lister_(std::make_shared<client::KeyLister>(
          *handle_->core, client::Core::MakeTable(handle_),
          client::PrimaryCall{.action = "scan table",
                              .deadline = options.deadline})) {
  if (options_.batch_rows > 0) return;
  const TableSpec& spec = handle_->info.spec;
  const size_t floats = spec.dim + (options.with_slots ? SlotFloats(spec) : 0);
  options_.batch_rows =
      client::kRequestBytesTarget /
      (sizeof(Key) + floats * sizeof(float) + sizeof(RowCounters));
}

Result<bool> RowScanner::Next(RowBatch& batch) {
  const Table table = client::Core::MakeTable(handle_);
  for (std::vector<uint64_t> keys;;) {
    if (const Status listed = PeekKeys(keys); !listed.ok()) return listed;
    if (keys.empty()) return false;
    batch.keys.swap(keys);
    const Status read = Fetch({table, batch.keys, {}}, options_.with_slots,
                              options_.deadline, batch);
    if (!read.ok()) return read;
    next_ += batch.keys.size();
    DropMissing(batch);
    if (!batch.keys.empty()) return true;
  }
}

Result<bool> RowScanner::NextKeys(std::vector<uint64_t>& keys) {
  if (const Status listed = PeekKeys(keys); !listed.ok()) return listed;
  next_ += keys.size();
  return !keys.empty();
}

// Replaces `keys` with those of the next batch, which are none at the end.
Status RowScanner::PeekKeys(std::vector<uint64_t>& keys) {
  if (Status bad = client::CheckMayBlock(); !bad.ok()) return bad;
  if (Status bad = handle_->core->CheckOpen(); !bad.ok()) return bad;
  // One batch serves many small shards.
  while (listed_.size() - next_ < options_.batch_rows && !lister_->done()) {
    if (Status listed = ListMoreKeys(); !listed.ok()) return listed;
  }
  keys.assign_range(SliceUpTo(listed_, next_, options_.batch_rows));
  return {};
}

Status RowScanner::ListMoreKeys() {
  if (lister_.use_count() > 1) {
    lister_ = std::make_shared<client::KeyLister>(*lister_);
  }
  listed_.erase(listed_.begin(),
                listed_.begin() + static_cast<std::ptrdiff_t>(next_));
  next_ = 0;
  return lister_->Next(listed_);
}

}  // namespace sdk
}  // namespace paramo
