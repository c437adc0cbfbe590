// When each server was last heard, whether it answers where it serves, and how
// far it has got. It stands beside the rest of the coordinator with a lock of
// its own, so that a heartbeat costs a map lookup and never waits behind a slow
// request.
#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "server/coordinator/placement/failure_times.h"

namespace paramo {

// Holds the servers that are up, and no others. Threads: any. Time is the
// coordinator's waking time.
class Liveness {
 public:
  struct Silent {
    uint32_t server;
    uint64_t incarnation;
    absl::Duration silence;
  };

  Liveness() = default;
  explicit Liveness(const FailureTimes& times) : times_(times) {}

  const FailureTimes& times() const { return times_; }

  // The server registered at `now`, or was up when the coordinator started. Its
  // first heartbeat may take `grace` longer than others. Replaces an earlier
  // incarnation.
  void Track(uint32_t server, uint64_t incarnation, absl::Duration now,
             absl::Duration grace = absl::ZeroDuration());
  void Forget(uint32_t server, uint64_t incarnation);

  // How far the rounds of a job have got: the highest open one that any server
  // has told of, the dead servers' words included; it only grows.
  uint64_t OpenRound(uint32_t job) const;
  // Forgets the rounds of the jobs that are gone, once there are many.
  void ForgetJobs(absl::FunctionRef<bool(uint32_t job)> is_gone);

  // Returns whether the applied version grew. `open_rounds`, by job, are noted
  // in the same breath: who sees the version sees the rounds.
  // Errors: NOT_FOUND  not up under that incarnation; it must register again
  absl::StatusOr<bool> Hear(
      uint32_t server, uint64_t incarnation, uint64_t applied_version,
      absl::Duration now, const std::map<uint32_t, uint64_t>& open_rounds = {},
      uint64_t data_progress = 0);

  // A probe is sent to where the server serves. Returns for how long it has
  // answered none. The times of the calls do not decrease.
  absl::Duration Asked(uint32_t server, uint64_t incarnation,
                       absl::Duration now);
  // The one of then was answered, however late.
  void Answered(uint32_t server, uint64_t incarnation, absl::Duration asked_at,
                absl::Duration now);

  size_t Count() const;

  // Empty unless the server is up under that incarnation and has sent one.
  std::optional<absl::Duration> LastHeartbeat(uint32_t server,
                                              uint64_t incarnation) const;
  // By server, the version that it has reported as applied.
  std::map<uint32_t, uint64_t> ListApplied() const;

  // Servers unheard for longer than kSuspicionTime; for kOverdueTime more while
  // another one is about to be.
  std::vector<Silent> FindSilent(absl::Duration now) const;

  // Servers that were asked longer than kProbeLate ago and have neither
  // answered nor worked since (worked: for kBusyPatience at most).
  std::vector<Silent> FindUnanswering(absl::Duration now) const;

  // FindBehind and AppliedByAll ignore these servers, until the next call.
  void SetUnawaited(std::set<uint32_t> servers);
  // Servers that are up and have not reported `version` as applied.
  std::vector<uint32_t> FindBehind(uint64_t version) const;
  // The newest version that no server is behind.
  uint64_t AppliedByAll() const;

 private:
  struct Server {
    uint64_t incarnation = 0;
    uint64_t applied_version = 0;
    absl::Duration last_heard;  // in a heartbeat, or by Track
    std::optional<absl::Duration> last_heartbeat;
    absl::Duration grace;  // until the first heartbeat
    // The probes since the newest one that was answered, when they were sent.
    std::deque<absl::Duration> asked;
    absl::Duration patient_until;  // until the first answer
    // What it has done where it serves, and when we last heard of more.
    uint64_t data_progress = 0;
    absl::Duration worked_at = -absl::InfiniteDuration();

    absl::Duration SilentFor(absl::Duration now) const {
      return now - last_heard - grace;
    }
    absl::Duration UnansweredFor(absl::Duration now) const;
  };

  // Null when it is not up under that incarnation.
  Server* Find(uint32_t server, uint64_t incarnation)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  void SetApplied(Server& server, uint64_t version)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  const FailureTimes times_{};
  mutable Mutex mu_;
  std::multiset<uint64_t> applied_ ABSL_GUARDED_BY(mu_);  // one per server
  std::map<uint32_t, Server> servers_ ABSL_GUARDED_BY(mu_);
  std::set<uint32_t> unawaited_ ABSL_GUARDED_BY(mu_);
  absl::Duration answer_at_ ABSL_GUARDED_BY(mu_);  // the last one, of anybody
  std::map<uint32_t, uint64_t> open_rounds_ ABSL_GUARDED_BY(mu_);  // by job
};

}  // namespace paramo
