#include "client/core/job/ended_steps.h"

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"

namespace paramo::client {

bool EndedSteps::OnSend(uint64_t clock, bool ends_step) {
  MutexLock lock(mu_);
  if (clock < next_) return true;
  if (ends_step) next_ = clock + 1;
  return false;
}

void EndedSteps::OnEndFailed(uint64_t clock, std::span<const Section> taken,
                             bool is_unknown) {
  MutexLock lock(mu_);
  FailedEnd& end = failed_[clock];
  end.taken.insert(taken.begin(), taken.end());
  end.is_unknown |= is_unknown;
  if (failed_.size() > kRoundsAheadMax) failed_.erase(failed_.begin());
}

void EndedSteps::OnEndAcknowledged(uint64_t clock) {
  MutexLock lock(mu_);
  failed_.erase(failed_.begin(), failed_.upper_bound(clock));
}

bool EndedSteps::WasTaken(uint64_t clock, const Section& section) {
  MutexLock lock(mu_);
  const auto end = failed_.find(clock);
  return end != failed_.end() &&
         (end->second.is_unknown || end->second.taken.contains(section));
}

std::string EndedSteps::ExplainOwnWait(uint64_t clock) {
  MutexLock lock(mu_);
  if (clock > next_) {
    return absl::StrCat(
        "the pull at clock ", clock,
        " waits for this worker itself, which has not ended step ", next_,
        "; end each step before the next pull, and count from first_clock()");
  }
  const auto end = failed_.find(clock - 1);
  if (clock < next_ || end == failed_.end() || end->second.is_unknown)
    return "";
  return absl::StrCat(
      "the pull at clock ", clock,
      " may wait for this worker itself, whose push of step ", clock - 1,
      " failed; repeat that push, or end the step with an empty one");
}

uint64_t EndedSteps::next_clock() {
  MutexLock lock(mu_);
  return next_;
}

}  // namespace paramo::client
