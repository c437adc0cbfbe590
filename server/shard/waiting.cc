#include "server/shard/waiting.h"

#include <span>

#include "absl/strings/str_cat.h"
#include "absl/types/span.h"
#include "common/base/limits.h"

namespace paramo {

Refusal PullParking::Park(SectionTask& pull) {
  if (parked_.fetch_add(1, std::memory_order_relaxed) >= kParkedPullsMax) {
    parked_.fetch_sub(1, std::memory_order_relaxed);
    return {absl::ResourceExhaustedError(
                absl::StrCat(kParkedPullsMax, " pulls are parked here")),
            wire::Reason::kOverloaded};
  }
  counters_.parked_pulls.Add(1);
  if (pull.data == nullptr) return {};  // it was parked before
  pull.own_keys.assign(pull.keys.begin(), pull.keys.end());
  for (TablePart& part : pull.parts) {
    part.keys =
        std::span(pull.own_keys)
            .subspan(part.keys.data() - pull.keys.data(), part.keys.size());
  }
  pull.keys = absl::MakeSpan(pull.own_keys);
  pull.data.reset();
  pull.parked_at = clock_.Now();
  return {};
}

void PullParking::Unpark() {
  parked_.fetch_sub(1, std::memory_order_relaxed);
  counters_.parked_pulls.Add(-1);
}

void LsnWaiters::Add(Lsn lsn, SectionTask* task) {
  tasks_.emplace(lsn, task);
  gauge_.Add(1);
}

SectionTask* LsnWaiters::TakeReady(Lsn applied) {
  if (tasks_.empty() || tasks_.begin()->first > applied) return nullptr;
  gauge_.Add(-1);
  return tasks_.extract(tasks_.begin()).mapped();
}

}  // namespace paramo
