#include "worker/step/step_pull.h"

#include <functional>
#include <utility>

#include "common/base/check.h"
#include "worker/step/client_status.h"

namespace paramo {
namespace {

// A refresh sends every key again, so a row must be larger than its key. All
// rows of a tensor change in every step.
bool GainsFromEarlyPull(const PullPart& part) {
  return part.plan != nullptr &&
         part.rows.size_bytes() > part.keys.size_bytes();
}

}  // namespace

void StepPull::Start(std::vector<PullPart> parts, uint64_t clock) {
  RefreshEarlyRows(parts);
  Send(std::move(parts), clock);
}

Future<Result<PushAck>> StepPull::StartWithPush(
    std::vector<PullPart> parts, std::span<const PushPart> pushes,
    const StepOptions& step,
    std::span<const std::optional<KeyPlan>> only_keys) {
  PARAMO_CHECK(!is_pending());
  RefreshEarlyRows(parts, only_keys);
  parts_ = std::move(parts);
  clock_ = step.clock + 1;
  PushPullFutures futures = job_.PushPull(pushes, parts_, step);
  response_ = std::move(futures.pull);
  return std::move(futures.push);
}

// The pull of step `clock` has returned, so this request waits for no round.
void StepPull::StartEarly(std::vector<PullPart> parts, uint64_t clock) {
  std::erase_if(parts, std::not_fn(GainsFromEarlyPull));
  if (parts.empty()) return;
  early_versions_.emplace();
  for (PullPart& part : parts) part.Recording(*early_versions_);
  Send(std::move(parts), clock);
}

// The failed request may have overwritten some rows, so all rows are fetched.
void StepPull::Retry() {
  if (is_early()) return StartEarly(parts_, clock_);
  for (PullPart& part : parts_) part.refreshes = false;
  Send(parts_, clock_);
}

absl::Status StepPull::TakeStatus() { return FromClient(response_.get()); }

void StepPull::RefreshEarlyRows(
    std::vector<PullPart>& parts,
    std::span<const std::optional<KeyPlan>> only_keys) {
  const auto versions = std::exchange(early_versions_, std::nullopt);
  if (!versions.has_value()) return;
  for (PullPart& part : parts) {
    if (!GainsFromEarlyPull(part)) continue;
    // The push changes all shared rows, so those need no comparison.
    if (only_keys.empty()) part.Refreshing(*versions);
    for (const std::optional<KeyPlan>& plan : only_keys) {
      if (plan.has_value()) part.OnlyKeysOf(*plan);
    }
  }
}

void StepPull::Send(std::vector<PullPart> parts, uint64_t clock) {
  PARAMO_CHECK(!is_pending());
  parts_ = std::move(parts);
  clock_ = clock;
  response_ = job_.Pull(parts_, clock_);
}

}  // namespace paramo
