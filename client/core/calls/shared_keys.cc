// PullPart::OnlyKeysOf: a pull of the keys that two plans share.
#include <cstdint>
#include <memory>
#include <utility>

#include "client/core/calls/planned_keys.h"
#include "paramo/key_plan.h"
#include "paramo/tensor.h"

namespace paramo {
namespace client {
namespace {

// Writes the positions in `own_run` of the keys that `other_run` also has, and
// returns their end. Both runs are ascending. Which of them advances is
// unpredictable, so the loop does not branch on that.
uint32_t* WriteSharedPositions(const uint64_t* own, ShardRun own_run,
                               const uint64_t* other, ShardRun other_run,
                               uint32_t* out) {
  for (uint32_t i = own_run.begin, j = other_run.begin;
       i < own_run.end && j < other_run.end;) {
    const uint64_t a = own[i];
    const uint64_t b = other[j];
    *out = i;
    out += a == b ? 1 : 0;
    i += a <= b ? 1 : 0;
    j += b <= a ? 1 : 0;
  }
  return out;
}

// Requires that `own` has a key, and that its split covers all of its keys.
Split SplitSharedKeys(const PlannedKeys& own, const PlannedKeys& other) {
  Split split;
  split.order.resize(own.keys.size());
  uint32_t* const order = split.order.data();
  uint32_t count = 0;
  const auto* theirs = other.split.runs.begin();
  const auto* const end = other.split.runs.end();
  for (const ShardRun& run : own.split.runs) {
    while (theirs != end && theirs->shard < run.shard) ++theirs;
    if (theirs == end || theirs->shard != run.shard) continue;
    const uint32_t begin = count;
    count = WriteSharedPositions(own.keys.data(), run, other.keys.data(),
                                 *theirs, order + begin) -
            order;
    if (count > begin) split.runs.push_back({run.shard, begin, count});
  }
  if (count == 0) {  // a call needs a key, and this may be its only part
    order[count++] = 0;
    split.runs.push_back({own.split.runs.front().shard, 0, count});
  }
  split.order.resize(count);
  return split;
}

}  // namespace
}  // namespace client

inline namespace sdk {

PullPart& PullPart::OnlyKeysOf(const KeyPlan& other) {
  if (plan == nullptr || plan->handle != other.planned_->handle ||
      !plan->split.in_order || keys.empty() ||
      keys.data() != plan->keys.data() || keys.size() != plan->keys.size()) {
    return *this;
  }
  auto narrowed = std::make_shared<client::PlannedKeys>();
  narrowed->handle = plan->handle;
  narrowed->keys = plan->keys;
  narrowed->split = client::SplitSharedKeys(*plan, *other.planned_);
  keys = narrowed->keys;
  plan = std::move(narrowed);
  return *this;
}

}  // namespace sdk
}  // namespace paramo
