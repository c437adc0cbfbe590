#include "server/coordinator/jobs/barrier.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/limits.h"

namespace paramo {

void Barriers::Arrive(WorkerId worker, const std::string& name,
                      absl::Duration deadline, Done done,
                      std::vector<Answer>& answers, uint64_t generation) {
  if (std::any_of(passed_.begin(), passed_.end(), [&](const Passed& passed) {
        return passed.name == name && passed.count > generation;
      })) {
    answers.push_back({std::move(done), absl::OkStatus()});
    return;
  }
  if (open_.count(name) == 0 && open_.size() >= kBarriersOpenMax) {
    answers.push_back(
        {std::move(done),
         absl::ResourceExhaustedError(absl::StrCat(
             "workers already wait at ", kBarriersOpenMax, " barriers"))});
    return;
  }
  Arrivals& arrivals = open_[name];
  auto earlier = arrivals.find(worker);
  if (earlier != arrivals.end()) {
    answers.push_back({std::move(earlier->second.done),
                       absl::AbortedError("the same worker asked again")});
  }
  arrivals[worker] = {deadline, std::move(done), generation};
  next_deadline_ = std::min(next_deadline_, deadline);
}

void Barriers::Leave(WorkerId worker, const absl::Status& status,
                     std::vector<Answer>& answers) {
  for (auto& [name, arrivals] : open_) {
    auto arrival = arrivals.find(worker);
    if (arrival == arrivals.end()) continue;
    answers.push_back({std::move(arrival->second.done), status});
    arrivals.erase(arrival);
  }
}

void Barriers::Close(const absl::Status& status, std::vector<Answer>& answers) {
  for (auto& [name, arrivals] : open_) {
    for (auto& [worker, arrival] : arrivals) {
      answers.push_back({std::move(arrival.done), status});
    }
  }
  open_.clear();
}

bool Barriers::Settle(const std::set<WorkerId>& live, bool everybody_joined,
                      absl::Duration now, std::vector<Answer>& answers) {
  bool passed_any = false;
  const bool any_late = next_deadline_ <= now;
  if (any_late) next_deadline_ = absl::InfiniteDuration();
  for (auto it = open_.begin(); it != open_.end();) {
    Arrivals& arrivals = it->second;
    if (!any_late && !arrivals.empty() &&
        (!everybody_joined || arrivals.size() < live.size())) {
      ++it;
      continue;
    }
    std::vector<WorkerId> missing;
    for (WorkerId worker : live) {
      if (arrivals.count(worker) == 0) missing.push_back(worker);
    }
    bool passed = missing.empty() && everybody_joined && !arrivals.empty();
    const absl::Status status =
        passed
            ? absl::OkStatus()
            : absl::DeadlineExceededError(absl::StrCat(
                  "barrier ", it->first, " still misses ",
                  missing.empty()
                      ? "workers that have not joined"
                      : absl::StrCat("rank ", absl::StrJoin(missing, ", "))));
    uint64_t generation = 0;
    for (auto arrival = arrivals.begin(); arrival != arrivals.end();) {
      generation = std::max(generation, arrival->second.generation);
      bool late = arrival->second.deadline <= now;
      if (!passed && !late) {
        next_deadline_ = std::min(next_deadline_, arrival->second.deadline);
        ++arrival;
        continue;
      }
      answers.push_back({std::move(arrival->second.done), status});
      arrival = arrivals.erase(arrival);
    }
    if (passed) {
      passed_any = true;
      std::erase_if(passed_,
                    [&](const Passed& old) { return old.name == it->first; });
      passed_.push_back({it->first, generation + 1});
      if (passed_.size() > kBarriersPassedMax) passed_.pop_front();
    }
    it = arrivals.empty() ? open_.erase(it) : std::next(it);
  }
  return passed_any;
}

}  // namespace paramo
