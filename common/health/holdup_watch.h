// Finds the workers that keep the others of a job waiting. The rules are in
// docs/internals/health.md.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "absl/time/time.h"

namespace paramo {
namespace v1 {
class JobHoldup;
class JobReport;
class WorkerReport;
}  // namespace v1

namespace health {

// Returns "rank 1 (host, pid 7)", with the rank that the worker's program uses,
// or "site NAME".
std::string NameWorker(const v1::JobReport& job,
                       const v1::WorkerReport& worker);

// Returns a sentence such as "2 workers have waited 14 s for rank 1 ...", or an
// empty string if there is no holdup.
std::string DescribeHoldup(const v1::JobHoldup& holdup);

// Follows one job. A pure state machine. Threads: one.
class HoldupWatch {
 public:
  // A worker's place in the job's sync policy.
  struct Clocks {
    uint64_t reached = 0;
    uint64_t awaited = 0;  // that its pending pull needs of peers; 0 = none
  };

  HoldupWatch();
  ~HoldupWatch();

  bool IsDue(absl::Duration now) const { return now >= observed_at_ + kPeriod; }

  // Reads the workers of `job`. `clocks` has an entry for each, or is empty.
  void Observe(const v1::JobReport& job, std::span<const Clocks> clocks,
               absl::Duration now);

  const v1::JobHoldup& holdup() const { return *holdup_; }
  // Whether there is a holdup that is not expected.
  bool is_alarming() const;
  // Whether such a holdup keeps this worker waiting.
  bool Warns(uint32_t worker) const {
    return is_alarming() && waiting_.contains(worker);
  }
  // Whether all live workers report their activity.
  bool covers_all() const { return covers_all_; }

 private:
  static constexpr absl::Duration kPeriod = absl::Seconds(1);

  // A run of reports in which a worker was slow.
  struct Streak {
    absl::Duration first_at;
    absl::Duration last_at;
    absl::Duration peers_waited;  // peers_waited_ at `first_at`
    int reports = 0;
  };

  struct Track {
    // As last reported.
    uint64_t steps = 0;  // changes with every step
    uint64_t waited_ms = 0;
    uint64_t collectives = 0;
    uint64_t awaited = 0;
    // When it last ended a step, waited, or had a reason not to.
    absl::Duration active_at;
    absl::Duration collectives_at;  // when that value changed
    absl::Duration awaited_at;
    std::optional<Streak> slow;
  };

  struct Member;
  struct Finding;

  Member Update(const v1::WorkerReport& worker, Clocks clocks);
  Finding FindBlocked(const std::vector<Member>& members) const;
  Finding FindSlow(const std::vector<Member>& members, double usual_ms) const;
  void UpdateStreaks(const std::vector<Member>& members, double usual_ms);

  absl::Duration observed_at_ = -absl::InfiniteDuration();
  std::map<uint32_t, Track> tracks_;
  // The mean wait of the workers that are not slow, summed over all time.
  absl::Duration peers_waited_;
  std::unique_ptr<v1::JobHoldup> holdup_;  // never null
  std::set<uint32_t> waiting_;
  bool covers_all_ = false;
};

}  // namespace health
}  // namespace paramo
