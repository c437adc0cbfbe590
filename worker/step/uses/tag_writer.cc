#include "worker/step/uses/tag_writer.h"

#include <algorithm>
#include <chrono>
#include <utility>

#include "absl/container/flat_hash_set.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"
#include "worker/step/stored/use_tags.h"

namespace paramo {
namespace {

// When step s + 2 has its rows, every worker has sent step s + 1, and so has
// the response to step s. The new rows of step s then exist on all shards.
// With prefetch.staleness, that many more pushes may lack their response.
constexpr uint64_t kStepsUntilApplied = 2;

// A request costs something on every shard, so it should have many keys. But
// their rows should still be in memory, so it covers about 1 MiB of values.
constexpr size_t kTaggedKeysMax = size_t{1} << 15;
constexpr size_t kTaggedFloats = size_t{1} << 18;
// Bounds the batches that the end of the job reads again after a kill.
constexpr size_t kWaitingStepsMax = 32;

constexpr std::chrono::milliseconds kFlushPoll{50};

}  // namespace

TagWriter::TagWriter(Cluster& cluster, Table weights, const UseLists& lists,
                     TagRule rule, size_t prefetch_staleness)
    : cluster_(cluster),
      weights_(std::move(weights)),
      lists_(lists),
      rule_(rule),
      keys_per_request_(
          std::min(kTaggedKeysMax, kTaggedFloats / weights_.dim())),
      steps_until_applied_(kStepsUntilApplied + prefetch_staleness) {}

void TagWriter::Add(uint64_t clock, std::optional<uint64_t> batch,
                    std::vector<UsedKey> keys) {
  if (keys.empty() && !batch.has_value()) return;
  waiting_.push_back({clock, batch, std::move(keys)});
}

void TagWriter::Advance(uint64_t clock) {
  if (const absl::Status status = Continue(/*timeout=*/{}); !status.ok()) {
    LogDebug("writing the keys' uses for model.l2: %s", ToString(status));
  }
  if (!is_idle()) return;
  const auto is_recent = [&](const Step& step) {
    return step.clock + steps_until_applied_ > clock;
  };
  const size_t applied =
      std::ranges::find_if(waiting_, is_recent) - waiting_.begin();
  // In later epochs few steps have keys, which must not wait for long either.
  if (IsWorthSending(applied) ||
      (applied > 0 && waiting_.front().clock + kWaitingStepsMax < clock)) {
    Start(applied);
  }
}

absl::Status TagWriter::Flush(absl::FunctionRef<absl::Status()> check) {
  while (!is_idle() || !waiting_.empty() || !unmarked_.empty()) {
    PARAMO_RETURN_IF_ERROR(check());
    if (is_idle()) Start(waiting_.size());
    PARAMO_RETURN_IF_ERROR(Continue(kFlushPoll));
  }
  return absl::OkStatus();
}

bool TagWriter::HasFullRequest() const {
  return IsWorthSending(waiting_.size());
}

bool TagWriter::IsWorthSending(size_t steps) const {
  size_t keys = 0;
  for (size_t i = 0; i < steps; ++i) keys += waiting_[i].keys.size();
  return keys >= keys_per_request_ || steps >= kWaitingStepsMax;
}

void TagWriter::Start(size_t steps) {
  batches_.clear();
  used_.clear();
  absl::flat_hash_set<uint64_t> seen;
  seen.reserve(2 * keys_per_request_);
  for (; steps > 0; --steps, waiting_.pop_front()) {
    const Step& step = waiting_.front();
    if (step.batch.has_value()) batches_.push_back(*step.batch);
    for (const UsedKey& key : step.keys) {
      if (seen.insert(key.key).second) used_.push_back(key);
    }
  }
  keys_ = KeysOf(used_);
  tags_.assign(keys_.size(), 0);
  const auto was_used = [](const UsedKey& key) { return key.uses.earlier > 0; };
  if (std::ranges::none_of(used_, was_used)) return StartPush();
  // A row that was deleted since its step must not get its uses back.
  PullPart part(weights_, keys_, tags_);
  pull_ = cluster_.PullAsync({&part.AsTags(), 1});
}

absl::Status TagWriter::Continue(std::chrono::milliseconds timeout) {
  if (pull_.valid() && pull_.wait_for(timeout)) {
    PARAMO_RETURN_IF_ERROR(FromClient(std::exchange(pull_, {}).get()));
    StartPush();
  } else if (push_.valid() && push_.wait_for(timeout)) {
    PARAMO_RETURN_IF_ERROR(FromClient(std::exchange(push_, {}).get().status()));
    unmarked_ = batches_;
    FaultPoint("worker.uses.tagged");
  }
  return absl::OkStatus();
}

void TagWriter::StartPush() {
  size_t changed = 0;
  for (size_t k = 0; k < used_.size(); ++k) {
    const float tag = rule_.Apply(used_[k].uses, tags_[k]);
    if (tag == tags_[k]) continue;
    keys_[changed] = used_[k].key;
    tags_[changed++] = tag;
  }
  keys_.resize(changed);
  tags_.resize(changed);
  marks_ = lists_.MarkBatches(std::exchange(unmarked_, {}));

  std::vector<PushPart> parts;
  if (!marks_.keys.empty()) {
    parts.emplace_back(lists_.table(), marks_.keys, marks_.gradients);
  }
  if (!keys_.empty()) parts.emplace_back(weights_, keys_, tags_).AsTags();
  if (parts.empty()) {
    unmarked_ = batches_;
  } else {
    push_ = cluster_.PushAsync(parts);
  }
}

}  // namespace paramo
