// Takes a consistent cut of some tables and waits until the servers have
// written it out. Snapshots and copies share it (docs/internals/snapshots.md).
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "common/clock/clock.h"
#include "common/tls/credentials_ptr.h"
#include "server/coordinator/core.h"
#include "server/coordinator/leader/leadership.h"
#include "server/coordinator/snapshots/agents.h"
#include "server/coordinator/snapshots/attempts.h"
#include "server/coordinator/snapshots/coverage.h"
#include "server/coordinator/snapshots/group_pauses.h"
#include "server/coordinator/snapshots/laggards.h"
#include "server/coordinator/snapshots/leveler.h"
#include "server/coordinator/snapshots/primary_claim.h"

namespace paramo {
namespace v1 {
class SnapshotProgress;
}

using CoreStep = absl::FunctionRef<absl::Status(Core&)>;

// Runs `step` on the coordinator's loop and waits. Sets `deposed` if this
// coordinator does not lead.
absl::Status WithCore(const Leadership& leadership, bool& deposed,
                      CoreStep step);

// The error of a hold or a cut that a change of the cluster state has ended.
absl::Status CutStateChanged();

struct CutContext {
  const Clock& clock;
  Attempts& attempts;
  uint64_t operation;           // Operation.id of snapshot.proto
  std::string description;      // for those that wait, as in Attempts::Turn
  const tls::Identity& caller;  // only its jobs and groups are covered
  tls::CredentialsPtr tls;
  // Runs a step on the coordinator's loop and waits. Fails when not leading.
  std::function<absl::Status(CoreStep)> with_core;
  // Publishes the progress, then waits. Fails when the work is cancelled.
  std::function<absl::Status(const v1::SnapshotProgress&, absl::Duration wait)>
      report;
};

// The shards are held. They are consistent, except in a backup that has given
// up on the laggards of `level`.
struct HeldState {
  const Coverage& coverage;
  const CutLevel& level;
  Groups::Pauses pauses;  // of the covered groups
  absl::Duration waited;  // since the first hold
};

// What a cut is taken for. Every hold calls Plan anew. If Plan or Accept
// returns ABORTED, another hold follows.
class CutSubject {
 public:
  // A backup covers several teams. It keeps no group paused for another team,
  // and it takes part of a step rather than fail.
  virtual bool IsBackup() const { return false; }
  // Runs on the coordinator's loop, and precedes Plan.
  virtual void Observe(const Core& /*core*/) {}
  // Whether the cut may cover the job. Called after Observe.
  virtual bool WantsJob(const std::string& /*name*/) const { return true; }
  // A hold or the cut has failed with CutStateChanged().
  virtual void OnStateChanged() {}
  // Says what the servers capture and where they write it.
  virtual absl::Status Plan(const v1::ClusterState& state,
                            v1::CutRequest& request) = 0;
  // May change the plan after each round of reports.
  virtual void Revise(const std::vector<v1::HoldReply>& /*reports*/,
                      v1::CapturePlan& /*plan*/) {}
  // Runs on the coordinator's loop.
  virtual absl::Status Accept(const Core& core, const HeldState& held) = 0;
  // The shards are released, and the servers have begun to write.
  virtual void OnCut(const std::vector<v1::CutReply>& cuts) = 0;

 protected:
  ~CutSubject() = default;
};

// One attempt. Threads: one, which it blocks.
class ClusterCut {
 public:
  // `id` is random and not 0.
  ClusterCut(const CutContext& context, uint64_t id, PrimaryClaim& claim,
             CutSubject& subject, v1::SnapshotProgress& progress);
  ~ClusterCut();

  // Returns the last response of each server. May be called again, for a later
  // cut under the same id.
  // Errors: ABORTED      another attempt may succeed
  //         UNAVAILABLE  no cut within a minute
  //         those of Agents, the subject and the context's callbacks
  absl::StatusOr<std::vector<v1::PollReply>> Run();

 private:
  absl::Duration Now() const { return context_.clock.Now(); }
  // Reports what the attempt waits for, and waits.
  absl::Status WaitFor(const std::string& what, absl::Duration time);
  absl::Status HoldConsistentState();
  absl::Status TryHold();
  absl::Status AwaitHandovers();
  absl::Status Survey();
  absl::StatusOr<bool> PauseGroups();
  void ResumeGroups() const;
  absl::Status AwaitTurn();
  absl::StatusOr<bool> CheckSettled(
      const std::vector<v1::HoldReply>& reports) const;
  absl::StatusOr<CutLevel> LevelShards();
  absl::Status Rest(const absl::Status& why, absl::Duration held);
  absl::Status AwaitLaggards(const CutLevel& lag);
  bool WantMoreSessions(const std::vector<v1::HoldReply>& reports);
  bool Matches(const v1::ClusterState& state) const;
  absl::Status Cut();
  absl::StatusOr<std::vector<v1::PollReply>> AwaitWriters();

  const CutContext& context_;
  PrimaryClaim& claim_;
  CutSubject& subject_;
  v1::SnapshotProgress& progress_;
  Attempts::Entry entry_;
  Leveler leveler_{&context_.attempts.stalled()};
  Laggards laggards_{leveler_, context_.tls};
  std::set<SessionId> wanted_sessions_;  // as in HoldRequest

  // Replaced by each Run.
  GroupPauses groups_;
  absl::Duration first_held_at_;
  absl::Duration hold_limit_;

  // Replaced by each TryHold.
  std::shared_ptr<const v1::ClusterState> state_;  // shared with the Core
  std::unique_ptr<v1::CutRequest> request_;
  std::optional<Coverage> coverage_;  // from the first Survey on
  std::unique_ptr<Agents> agents_;
  absl::Duration held_at_;
  bool was_level_ = false;       // the hold got as far as CutSubject::Accept
  std::optional<CutLevel> lag_;  // the laggards of a hold with a scope
};

}  // namespace paramo
