// Finds the date of the majority of hosts (docs/internals/dates.md).
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "absl/time/time.h"
#include "common/clock/calendar.h"

namespace paramo {
namespace v1 {
class ClusterState;
}

// A date that is further from the cluster's date is an outlier.
inline constexpr absl::Duration kDateTolerance = absl::Seconds(10);

// The latest date of each server and coordinator. A pure state machine, whose
// `now` is steady time.
//
// Invariants
//   1. Each host has one vote, which its processes share equally.
//   2. A majority has more than half of the votes, and at least two processes.
//   3. One host is a majority only if no server can be on another host.
class DateVote {
 public:
  struct Voter {
    uint32_t server = 0;           // 0 for a coordinator
    std::string coordinator = {};  // its address
    friend auto operator<=>(const Voter&, const Voter&) = default;
  };
  struct Outcome {
    Date date;
    std::map<Voter, absl::Duration> outliers;  // how far each one is ahead
    // False while no server has voted, or the cluster is still forming.
    bool lacks_majority = false;
  };

  // `host` is the voter's ReadHostId. Returns whether the ballot is new or has
  // changed by more than jitter.
  bool Cast(const Voter& voter, uint64_t host, absl::Time date,
            absl::Duration now);
  void Withdraw(const Voter& voter) { ballots_.erase(voter); }

  // Notes that a majority had reached `date` at some time before `now`.
  void SetFloor(absl::Time date, absl::Duration now) { floor_ = date - now; }

  // Forgets servers that are not up, and silent coordinators. `leader` must
  // have cast its ballot at `now`. Without a majority, the date is a guess, and
  // the outliers are relative to `leader`.
  Outcome Count(const v1::ClusterState& state, const Voter& leader,
                absl::Duration now);

 private:
  // An origin is a date less the steady time, so it is constant on a good host.
  struct Ballot {
    uint64_t host = 0;
    absl::Time origin;
    absl::Duration cast_at;
    absl::Duration behind_since = absl::InfiniteDuration();
  };
  struct Share {
    absl::Time origin;
    double votes = 0;
  };

  void ForgetAbsent(const v1::ClusterState& state, absl::Duration now);
  std::vector<Share> ListShares() const;  // earliest first
  std::optional<absl::Time> FindMajority(const std::vector<Share>& shares,
                                         const v1::ClusterState& state) const;
  bool MayHaveUnheardHost(const v1::ClusterState& state) const;
  absl::Time Guess(const std::vector<Share>& shares) const;

  std::map<Voter, Ballot> ballots_;
  std::optional<absl::Time> floor_;  // an origin
};

}  // namespace paramo
