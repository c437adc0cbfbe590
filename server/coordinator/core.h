// The coordinator's mind: every request in, every answer out, between them the
// state machines and the store. Single-threaded and without sockets; the loop
// feeds it, tests do too.
//
// One step is any number of requests followed by Commit:
//
//   request -> state machine -> Changes     (nobody has heard of it yet)
//   Commit: store <- Changes                (synced)
//           watchers <- new ClusterState
//           callers <- answers              (some wait for the servers first)
//
// So nothing is answered or shown that is not durable, and many requests share
// one sync.
#pragma once

#include <array>
#include <atomic>
#include <cstdint>
#include <functional>
#include <list>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/base/limits.h"
#include "server/coordinator/changes.h"
#include "server/coordinator/closed_session_log.h"
#include "server/coordinator/dates/date_record.h"
#include "server/coordinator/groups/groups.h"
#include "server/coordinator/history/history.h"
#include "server/coordinator/jobs/jobs.h"
#include "server/coordinator/membership.h"
#include "server/coordinator/placement/liveness.h"
#include "server/coordinator/recovery/duplicates.h"
#include "server/coordinator/recovery/erasure_logs.h"
#include "server/coordinator/recovery/foreign_servers.h"
#include "server/coordinator/recovery/recovery.h"
#include "server/coordinator/recovery/recovery_records.h"
#include "server/coordinator/server_contact.h"
#include "server/coordinator/session_leases.h"
#include "server/coordinator/snapshots/outcomes.h"
#include "server/coordinator/snapshots/schedules.h"
#include "server/coordinator/state_store.h"
#include "server/coordinator/state_version.h"
#include "server/coordinator/tables/catalogue.h"
#include "server/coordinator/tables/quotas.h"

namespace paramo {
namespace v1 {
class AcknowledgeLossesReply;
class AcknowledgeLossesRequest;
class CreateJobRequest;
class CreateTableReply;
class CreateTableRequest;
class DeleteJobReply;
class DeleteJobRequest;
class DeleteScheduleReply;
class DeleteScheduleRequest;
class DescribeJobRequest;
class DescribeTableRequest;
class DrainServerReply;
class DrainServerRequest;
class DropTableReply;
class DropTableRequest;
class HeartbeatRequest;
class LeaveJobReply;
class LimitRebuildsReply;
class LimitRebuildsRequest;
class ListJobsRequest;
class ListSchedulesRequest;
class ListTablesRequest;
class OpenSessionReply;
class OpenSessionRequest;
class PublishRestoreReply;
class PublishRestoreRequest;
class RecordErasureLogReply;
class RecordErasureReply;
class RenewSessionReply;
class RenewSessionRequest;
class ReportUnreachableReply;
class StopJobReply;
class StopJobRequest;
class StoredCluster;
class TransferShardReply;
class TransferShardRequest;
class UnsafePromoteReply;
class UnsafePromoteRequest;
}  // namespace v1

struct CoreOptions {
  uint32_t shards = 0;  // of a new cluster; 0 = the default, or as stored
  uint32_t servers_expected = 1;  // shards are placed once so many are up
  // Of every shard. 0 = as stored, and at least min(servers_expected, 2).
  uint32_t replicas = 0;
  // Offline shards that lost only unsynced writes need no operator.
  bool recover_after_power_loss = false;
  // Session ids start above this. The time of day keeps them unique even when
  // the store was rolled back and no server has said so yet.
  SessionId session_floor = 0;
  absl::Duration session_lease = absl::Hours(7 * 24);  // see SessionLeases
  // Of jobs and groups whose workers state no lease.
  absl::Duration worker_lease = kBaseWorkerLease;
  // Returns the cluster's date, for the records of losses.
  std::function<absl::Time()> read_date = absl::UnixEpoch;
  // Called with the reason when the published state turns out to be stale.
  std::function<void(const std::string&)> withdraw = [](const std::string&) {};
  // Primaries are balanced when nothing has failed for so long; 0 = never.
  absl::Duration balance_after;
  absl::Duration restart_grace;  // as in ReplicaSetsOptions
  absl::Duration crash_grace;    // likewise
  RuleCheck rule_check;
  // How long a change waits for every live server to have it.
  absl::Duration applied_wait = absl::Seconds(2);
  // One of several coordinators: what it may write by, and the cluster that it
  // has seen before (0 = none): another one, or an empty store, is not accepted
  // in its place.
  StoreFence fence;
  uint64_t cluster_id = 0;
  uint64_t erased_keys_max = kErasedKeysDefault;  // of one erasure log
};

class Core {
 public:
  using Done = std::function<void(const absl::Status&)>;
  using Publish = std::function<void(std::shared_ptr<const v1::ClusterState>)>;

  ~Core();

  // Reads the store, or makes a new cluster in an empty one, and publishes the
  // state. `kv` and `liveness` outlive it.
  // Errors: FAILED_PRECONDITION  options.shards differs from the stored count
  //         DATA_LOSS            an entry cannot be read, or is missing
  static absl::StatusOr<std::unique_ptr<Core>> Open(const CoreOptions& options,
                                                    KvStore& kv,
                                                    Liveness& liveness,
                                                    absl::Duration now,
                                                    Publish publish);

  // ---- Requests: one per method of service Coordinator ----------------------
  // `request` and `reply` stay valid until `done` is called, which happens in
  // Commit, at once or later. `now` is waking time and never decreases.

  void RegisterServer(const v1::RegisterServerRequest& request,
                      v1::RegisterServerReply* reply, absl::Duration now,
                      Done done);
  void ReportUnreachable(const v1::ReportUnreachableRequest& request,
                         v1::ReportUnreachableReply* reply, absl::Duration now,
                         Done done);
  void CreateTable(const v1::CreateTableRequest& request,
                   v1::CreateTableReply* reply, absl::Duration now, Done done);
  void DescribeTable(const v1::DescribeTableRequest& request, v1::Table* reply,
                     absl::Duration now, Done done);
  void AlterTable(const v1::AlterTableRequest& request, v1::Table* reply,
                  absl::Duration now, Done done);
  void DropTable(const v1::DropTableRequest& request, v1::DropTableReply* reply,
                 absl::Duration now, Done done);
  void ListTables(const v1::ListTablesRequest& request,
                  v1::ListTablesReply* reply, absl::Duration now, Done done);
  void OpenSession(const v1::OpenSessionRequest& request,
                   v1::OpenSessionReply* reply, absl::Duration now, Done done);
  void RenewSession(const v1::RenewSessionRequest& request,
                    v1::RenewSessionReply* reply, absl::Duration now,
                    Done done);
  void CreateJob(const v1::CreateJobRequest& request, v1::CreateJobReply* reply,
                 absl::Duration now, Done done);
  void JoinJob(const v1::JoinJobRequest& request, v1::JoinJobReply* reply,
               absl::Duration now, Done done);
  void LeaveJob(const v1::LeaveJobRequest& request, v1::LeaveJobReply* reply,
                absl::Duration now, Done done);
  void WorkerHeartbeat(const v1::WorkerHeartbeatRequest& request,
                       v1::WorkerHeartbeatReply* reply, absl::Duration now,
                       Done done);
  void LeaseData(const v1::LeaseDataRequest& request, v1::LeaseDataReply* reply,
                 absl::Duration now, Done done);
  void Barrier(const v1::BarrierRequest& request, absl::Duration timeout,
               absl::Duration now, Done done);
  void DescribeJob(const v1::DescribeJobRequest& request, v1::JobReport* reply,
                   absl::Duration now, Done done);
  void ListJobs(const v1::ListJobsRequest& request, v1::ListJobsReply* reply,
                absl::Duration now, Done done);
  void StopJob(const v1::StopJobRequest& request, v1::StopJobReply* reply,
               absl::Duration now, Done done);
  void DeleteJob(const v1::DeleteJobRequest& request, v1::DeleteJobReply* reply,
                 absl::Duration now, Done done);
  void TransferShard(const v1::TransferShardRequest& request,
                     v1::TransferShardReply* reply, absl::Duration now,
                     Done done);
  void UnsafePromote(const v1::UnsafePromoteRequest& request,
                     v1::UnsafePromoteReply* reply, absl::Duration now,
                     Done done);
  void DrainServer(const v1::DrainServerRequest& request,
                   v1::DrainServerReply* reply, absl::Duration now, Done done);
  void LimitRebuilds(const v1::LimitRebuildsRequest& request,
                     v1::LimitRebuildsReply* reply, absl::Duration now,
                     Done done);
  void SetQuota(const v1::SetQuotaRequest& request, v1::Quota* reply,
                absl::Duration now, Done done);
  void RecoverCluster(const v1::RecoverClusterRequest& request,
                      v1::RecoverClusterReply* reply, absl::Duration now,
                      Done done);
  void AcknowledgeLosses(const v1::AcknowledgeLossesRequest& request,
                         v1::AcknowledgeLossesReply* reply, absl::Duration now,
                         Done done);
  void RecordErasure(const v1::RecordErasureRequest& request,
                     v1::RecordErasureReply* reply, absl::Duration now,
                     Done done);

  // The methods of service Snapshots that change or read stored state.
  void SetSchedule(const v1::SnapshotSchedule& request,
                   v1::ScheduleStatus* reply, absl::Time date, Done done);
  void DeleteSchedule(const v1::DeleteScheduleRequest& request,
                      v1::DeleteScheduleReply* reply, absl::Duration now,
                      Done done);
  void ListSchedules(const v1::ListSchedulesRequest& request,
                     v1::ListSchedulesReply* reply, absl::Duration now,
                     Done done);
  void RecordErasureLog(const v1::RecordErasureLogRequest& request,
                        v1::RecordErasureLogReply* reply, absl::Duration now,
                        Done done);
  void ListErasedKeys(const v1::ListErasedKeysRequest& request,
                      v1::ListErasedKeysReply* reply, absl::Duration now,
                      Done done);
  void PublishRestore(const v1::PublishRestoreRequest& request,
                      v1::PublishRestoreReply* reply, absl::Duration now,
                      Done done);

  // For heartbeats, on any thread.
  const ClosedSessionLog& closed_sessions() const { return closed_sessions_; }

  // For the snapshot driver.
  std::shared_ptr<const v1::ClusterState> published() const {
    return published_;
  }
  // Whether `version` is the published state and this step has not changed it.
  bool IsAt(uint64_t version) const {
    return version == version_ && !changes_.state_changed();
  }
  const Jobs& jobs() const { return jobs_; }
  FederationReports& federations() { return jobs_.federations(); }
  IdCounter& sessions() { return jobs_.sessions(); }
  const ErasureLogs& erasure_logs() const { return erasure_logs_; }
  Groups& groups() { return groups_; }
  HandoverTurns& handover_turns() { return membership_->handover_turns(); }
  Quotas& quotas() { return quotas_; }
  Schedules& schedules() { return schedules_; }
  SnapshotOutcomes& snapshot_outcomes() { return snapshot_outcomes_; }

  // For the monitor.
  History& history() { return history_; }
  const Duplicates& duplicates() const { return duplicates_; }
  const ForeignServers& foreign_servers() const { return foreign_servers_; }
  const Membership& membership() const { return *membership_; }

  // Not OK while the store is known to be lost or stale. The only requests
  // allowed then are RegisterServer and RecoverCluster.
  const absl::Status& suspension() const { return recovery_.status(); }

  // ---- Events ---------------------------------------------------------------

  // A server said goodbye; `why` is for the log.
  void ServerGone(uint32_t server, uint64_t incarnation, absl::string_view why,
                  absl::Duration now);
  // The replicas of a server have something to tell.
  void OnReports(const v1::HeartbeatRequest& beat, absl::Duration now);
  // The votes on the date have been counted.
  void OnDates(const DateVote::Outcome& outcome, absl::Duration now);
  // Time has passed, or a server has applied a newer state: finds the silent,
  // the dead and the late.
  void Tick(absl::Duration now);

  // Ends the step. After an error (always the same one from then on) nothing
  // changes any more: every caller gets UNAVAILABLE, and the process should
  // end, since what the store holds is no longer known.
  absl::Status Commit(absl::Duration now);

  // Answers everybody who still waits with UNAVAILABLE. The last call.
  void Close(absl::Duration now);

  uint64_t cluster_id() const;
  int64_t agreed_unix_ms() const;  // as in StoredCluster

  // Threads: any.
  bool has_applied_waits() const {
    return has_applied_waits_.load(std::memory_order_relaxed);
  }

 private:
  static constexpr const char* kClusterKey = "cluster";

  // An answer that leaves at the end of this step, or, with `when_applied`,
  // once every live server has applied the state that this step makes.
  struct Answer {
    Done done;
    absl::Status status;
    bool when_applied = false;
    std::function<void(uint64_t version)> set_version;
    // Set: it waits for this to be true first, and then for the servers to
    // have the state of that step.
    std::function<bool()> decided;
    std::function<void(absl::Duration now)> undo;     // when they did not
    std::function<void(absl::Duration now)> on_tick;  // while it waits
  };
  struct AppliedWait {
    Answer answer;
    uint64_t version;
    absl::Duration deadline;
  };

  Core(const CoreOptions& options, KvStore& kv, Liveness& liveness,
       Publish publish);
  absl::Status Load(absl::Duration now);
  absl::Status MakeCluster();
  std::array<IdCounter*, 3> counters();
  absl::Status LoadCluster(const std::map<std::string, std::string>& entries);
  absl::Status LoadEntry(const std::string& key, const std::string& value);
  absl::Status CheckComplete(const std::map<std::string, std::string>& entries);
  // Notes in the store that every shard has its entry, once that is so.
  void NoteShards();
  // Stores cluster_, of which a published part has changed.
  void PublishCluster();
  void ChooseReplicas(const std::map<std::string, std::string>& entries);
  // Passes what the heartbeats have reported as applied to versions_.
  void NoteAccepted();
  void Suspend();
  void AwaitServers(absl::Duration now);
  // Replaces the store's content with `state` and loads it.
  absl::Status Restore(const v1::ClusterState& state, absl::Duration now);

  void Reply(Done done, absl::Status status);
  void ReplyWhenApplied(Answer answer);
  void CheckApplied(absl::Duration now);
  void MarkDown(uint32_t server, uint64_t incarnation, absl::string_view why,
                absl::Duration now);
  void CheckReach(absl::Duration now);
  void TickSessionLeases(absl::Duration now);
  void TickRecovery(absl::Duration now);
  void SampleJobs(absl::Duration now);
  void RecordRun(const Job& job, const std::vector<v1::RunMetric>& metrics,
                 absl::Duration now);
  // Returns a function that tells whether the cluster has a model.
  auto has_model() const {
    return [this](const std::string& name) {
      return catalogue_->Contains(name + ".model");
    };
  }
  void RecordReplicas();
  void RecordLosses(const std::vector<ShardLoss>& losses, absl::Duration now);
  bool Decided(AppliedWait& wait);
  bool AppliedEverywhere(uint64_t version) const;
  void PublishState();
  void Send(std::vector<Answer> answers, absl::Duration now);

  CoreOptions options_;  // Restore changes cluster_id
  Liveness& liveness_;
  const Publish publish_;
  StateStore store_;
  Changes changes_;
  std::unique_ptr<v1::StoredCluster> cluster_;
  std::unique_ptr<Membership> membership_;  // made once the cluster is known
  std::unique_ptr<Catalogue> catalogue_;
  Quotas quotas_{*cluster_, [this] { PublishCluster(); }};
  Jobs jobs_;
  History history_;
  std::set<uint32_t> sampled_jobs_;  // that had live workers at the last sample
  SessionLeases session_leases_{options_.session_lease};
  ClosedSessionLog closed_sessions_{MakeRandomId()};
  Schedules schedules_{changes_};
  ErasureLogs erasure_logs_{changes_, options_.erased_keys_max};
  SnapshotOutcomes snapshot_outcomes_{changes_};
  Groups groups_{MakeRandomId(), [this](const v1::GroupSpec& group) {
                   return jobs_.ChooseLease(group);
                 }};
  ServerContact contact_;
  PublishedDates dates_;
  StateVersion versions_{changes_};
  Duplicates duplicates_{liveness_, versions_, changes_};
  ForeignServers foreign_servers_;
  Recovery recovery_;
  RecoveryRecords records_{*cluster_};
  std::shared_ptr<const v1::ClusterState> published_;  // shared with watchers
  bool has_registration_ = false;  // a server has registered in this run

  uint64_t version_ = 0;         // of the state published last
  absl::Status store_failed_;    // sticky
  std::vector<Answer> answers_;  // of this step
  std::list<AppliedWait> waits_;
  // Written by the one thread that runs steps; a hint for heartbeats.
  std::atomic<bool> has_applied_waits_{false};
};

}  // namespace paramo
