// An index of a job's live members, so that a request from one worker does not
// visit all the others.
#pragma once

#include <cstddef>
#include <map>
#include <set>

#include "common/base/clocks.h"
#include "common/base/ids.h"

namespace paramo {

// The lowest few of some ranks, and their count. For messages.
struct RankSample {
  static constexpr size_t kNamedMax = 4;

  // Adds `ranks` without `except`. None of them was added before.
  void Add(const std::set<WorkerId>& ranks, WorkerId except) {
    count += ranks.size() - ranks.count(except);
    for (const WorkerId rank : ranks) {
      if (lowest.size() == kNamedMax && rank > *lowest.rbegin()) break;
      if (rank != except) lowest.insert(rank);
      if (lowest.size() > kNamedMax) lowest.erase(std::prev(lowest.end()));
    }
  }

  std::set<WorkerId> lowest;
  size_t count = 0;
};

class LiveRanks {
 public:
  // `rank` is live and has reached `clock`.
  void Set(WorkerId rank, WorkerClock clock) {
    Remove(rank);
    ranks_.insert(rank);
    clocks_[rank] = clock;
    by_clock_[clock].insert(rank);
  }

  void Remove(WorkerId rank) {
    if (ranks_.erase(rank) == 0) return;
    const auto peers = by_clock_.find(clocks_.at(rank));
    peers->second.erase(rank);
    if (peers->second.empty()) by_clock_.erase(peers);
    clocks_.erase(rank);
  }

  const std::set<WorkerId>& ranks() const { return ranks_; }

  // The ranks other than `except` that have not reached `clock`.
  RankSample Behind(WorkerClock clock, WorkerId except) const {
    RankSample behind;
    for (const auto& [reached, ranks] : by_clock_) {
      if (reached >= clock) break;
      behind.Add(ranks, except);
    }
    return behind;
  }

 private:
  std::set<WorkerId> ranks_;
  std::map<WorkerId, WorkerClock> clocks_;
  std::map<WorkerClock, std::set<WorkerId>> by_clock_;
};

}  // namespace paramo
