// Waits for the sessions and jobs that a short hold could not level, while all
// others run. See docs/internals/snapshots.md.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/tls/credentials_ptr.h"
#include "server/coordinator/snapshots/agents.h"
#include "server/coordinator/snapshots/leveler.h"

namespace paramo {

// Longer than a worker's usual lease, so that the round of a dead worker
// closes, and a third of the default timeout of a push.
inline constexpr absl::Duration kLaggardWaitMax = absl::Seconds(10);

// The waits use a separate hold, whose scope has no tables. The first wait
// holds nothing, and only watches the laggards move on. Later waits hold the
// laggards once they are level, and keep them there during the cut's next hold.
// The cut's hold checks all sessions and jobs itself, so a failure here only
// costs time.
//
// Needs servers that take scoped holds. Threads: one, which it blocks.
class Laggards {
 public:
  Laggards(Leveler& leveler, tls::CredentialsPtr tls);
  ~Laggards();

  // Starts a wait for the sessions and jobs that lag in `level`. `wanted` is as
  // in HoldRequest. Errors: those of Agents
  absl::Status Begin(std::shared_ptr<const v1::ClusterState> state,
                     const CutLevel& level, const std::set<SessionId>& wanted,
                     absl::Duration now);
  // Returns whether the wait is over. At its deadline, the wait abandons the
  // sessions and jobs that still lag. Errors: those of Agents
  absl::StatusOr<bool> Poll(absl::Duration now);
  // Keeps the hold after a wait, until its deadline. Call it several times a
  // second.
  void Renew(absl::Duration now);
  void Release();

  int waits() const { return waits_; }
  // Whether `state` still has the primaries that the current wait polls.
  bool HasPrimariesOf(const v1::ClusterState& state) const;
  // Whether the wait is for this job, or for a session of one of its members.
  bool Involves(const std::string& job) const;
  // Returns `level` without the laggards that a wait has given up on.
  CutLevel WithoutAbandoned(CutLevel level) const;

 private:
  bool is_holding() const { return waits_ > 1; }
  absl::StatusOr<std::vector<v1::HoldReply>> Send(bool with_jobs);
  CutLevel Assess(std::vector<v1::HoldReply> reports, absl::Duration now);

  Leveler& leveler_;
  const tls::CredentialsPtr tls_;
  int waits_ = 0;
  std::set<SessionId> abandoned_sessions_;
  std::set<uint32_t> abandoned_jobs_;

  // Of the current hold, which exists while agents_ is set.
  std::shared_ptr<const v1::ClusterState> state_;  // shared with the Core
  std::unique_ptr<Agents> agents_;
  std::map<SessionId, uint32_t> colours_;  // the targets, as in CutLevel
  std::map<uint32_t, WorkerClock> rounds_;
  std::set<SessionId> wanted_;
  uint64_t missing_sections_ = 0;  // in the last reports
  absl::Duration deadline_;
  absl::Duration sent_at_;
  absl::Duration lifted_at_;
};

}  // namespace paramo
