// KeyPlan: deduplicating and routing. Pooling is in pooling.cc.
#include "paramo/key_plan.h"

#include <numeric>
#include <utility>

#include "client/core/calls/planned_keys.h"
#include "client/core/calls/shard_versions.h"
#include "client/core/core.h"
#include "common/base/check.h"
#include "paramo/tensor.h"

namespace paramo {
namespace client {

PlannedKeys PlanKeys(std::span<const uint64_t> keys, Split split) {
  PlannedKeys planned;
  const uint32_t distinct = split.runs.empty() ? 0 : split.runs.back().end;
  planned.keys.resize(distinct);
  planned.inverse.resize(keys.size());
  // Without a branch: duplicates of skewed keys are unpredictable.
  uint32_t index = 0;
  for (size_t i = 0; i < keys.size(); ++i) {
    const uint32_t position = split.order[i];
    index += i > 0 && keys[position] != keys[split.order[i - 1]] ? 1 : 0;
    planned.keys[index] = keys[position];
    planned.inverse[position] = index;
  }
  split.starts.clear();
  split.order.resize(distinct);
  std::iota(split.order.begin(), split.order.end(), 0);
  split.in_order = true;
  planned.split = std::move(split);
  return planned;
}

}  // namespace client

inline namespace sdk {

KeyPlan::KeyPlan(const Table& table, std::span<const uint64_t> keys) {
  PARAMO_CHECK(keys.size() < (uint64_t{1} << 32));
  auto planned = std::make_shared<client::PlannedKeys>(
      client::PlanKeys(keys, table.handle_->core->Route(*table.handle_, keys)));
  planned->handle = table.handle_;
  planned_ = std::move(planned);
}

std::span<const uint64_t> KeyPlan::keys() const { return planned_->keys; }

std::span<const uint32_t> KeyPlan::inverse() const { return planned_->inverse; }

bool KeyPlan::Matches(const Table& table,
                      std::span<const uint64_t> keys) const {
  const client::PlannedKeys& plan = *planned_;
  if (table.handle_->core != plan.handle->core ||
      table.info().id != plan.handle->info.id ||
      keys.size() != plan.inverse.size()) {
    return false;
  }
  uint64_t differs = 0;
  for (size_t i = 0; i < keys.size(); ++i) {
    differs |= keys[i] ^ plan.keys[plan.inverse[i]];
  }
  return differs == 0;
}

PullPart::PullPart(const KeyPlan& plan, std::span<float> rows)
    : handle(plan.planned_->handle),
      keys(plan.keys()),
      rows(rows),
      plan(plan.planned_) {}

RowVersions::RowVersions()
    : shards_(std::make_shared<client::ShardVersions>()) {}

bool RowVersions::Matches(const RowVersions& other) const {
  return shards_->Matches(*other.shards_);
}

PullPart& PullPart::Recording(const RowVersions& row_versions) {
  versions = row_versions.shards_;
  return *this;
}

PushPart::PushPart(const KeyPlan& plan, InputSpan<float> grads)
    : handle(plan.planned_->handle),
      keys(plan.keys()),
      grads(grads),
      plan(plan.planned_),
      given_grads(std::move(grads)) {}

}  // namespace sdk
}  // namespace paramo
