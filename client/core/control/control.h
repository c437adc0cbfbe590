// The control plane as calls that wait: the Coordinator and Admin services.
// For the client library and Paramo's command line.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "client/core/lifetime/use_count.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "common/transport/client/control_channel.h"

namespace paramo {

class ClientExecutor;
class Deadline;

namespace v1 {
class AlterTableRequest;
class BarrierRequest;
class ChecksumReply;
class ClusterDate;
class ClusterState;
class CreateJobReply;
class CopyId;
class CreateSnapshotRequest;
class CreateTableReply;
class JobReport;
class JobSpec;
class JoinJobReply;
class LeaseDataReply;
class LeaseDataRequest;
class LeaveJobRequest;
class ListErasedKeysReply;
class ListErasedKeysRequest;
class ListEventsReply;
class ListJobsReply;
class ListKeysReply;
class ListKeysRequest;
class ListOperationsReply;
class ListQuotasReply;
class ListRunsReply;
class ListRunsRequest;
class ListSchedulesReply;
class ListTablesReply;
class OpenSessionReply;
class Operation;
class RenewSessionReply;
class PollGroupReply;
class PollGroupRequest;
class PublishRestoreReply;
class PublishRestoreRequest;
class PurgeReply;
class PurgeRequest;
class Quota;
class RecordErasureLogRequest;
class RecordErasureRequest;
class RecoverClusterReply;
class ReportUnreachableRequest;
class SetQuotaRequest;
class ShardStats;
class ShareErasuresReply;
class ShareErasuresRequest;
class SnapshotProgress;
class SnapshotSchedule;
class StartCopyRequest;
class StatsReply;
class Table;
class TableSpec;
class TopKReply;
class TopKRequest;
class UnsafePromoteReply;
class WorkerHeartbeatReply;
class WorkerHeartbeatRequest;
}  // namespace v1

namespace client {

class OutageWait;
struct Tried;

template <typename T>
using Answer = absl::StatusOr<std::unique_ptr<T>>;

// One Cluster.Watch call: the state, and again after every change.
class StateStream {
 public:
  virtual ~StateStream() = default;
  // Waits for the next state; null when the stream has ended.
  virtual std::unique_ptr<v1::ClusterState> Next() = 0;
  // Why it ended; after Next returned null.
  virtual absl::Status Finish() = 0;
  // Ends it. From any thread, at any time.
  virtual void Cancel() = 0;
};

// Owns one channel per address. Coordinator calls go to the first address that
// answers as a coordinator; calls that may be repeated are, on UNAVAILABLE,
// until the timeout. Every call blocks up to its timeout.
//
// Errors: what the service says; UNAVAILABLE with the address when nobody
//         answers; FAILED_PRECONDITION when no address is a coordinator. Those
//         of coordinator calls have a Tried (tried.h).
// Threads: any.
class Control {
 public:
  // Timeouts run on `clock`, which outlives this object.
  Control(std::vector<std::string> addresses, tls::CredentialsPtr tls,
          const Clock& clock);
  // For commands, which have no clock to share: timeouts run on a SteadyClock.
  explicit Control(std::vector<std::string> addresses,
                   tls::CredentialsPtr tls = nullptr);
  ~Control();

  // Fails later requests, and closes the connections unless one is in use.
  void Close();

  const std::vector<std::string>& addresses() const { return addresses_; }
  const tls::CredentialsPtr& tls() const { return tls_; }

  // Decides whether a call goes on after its timeout, if no coordinator has
  // responded. It is null, for never, unless this is set before the first call.
  void set_outage_wait(std::shared_ptr<OutageWait> wait) {
    outage_wait_ = std::move(wait);
  }
  OutageWait* outage_wait() const { return outage_wait_.get(); }

  // What timeouts add for the cluster's --failure-timeout; see FailureSlack.
  absl::Duration slack() const {
    return absl::Milliseconds(slack_ms_.load(std::memory_order_relaxed));
  }
  void set_slack(absl::Duration slack) {
    slack_ms_.store(absl::ToInt64Milliseconds(slack),
                    std::memory_order_relaxed);
  }

  // `log` gets the cause when a call has been retrying for 5 s, and then less
  // and less often. Set it before the first call.
  void set_retry_log(std::function<void(const absl::Status& cause)> log) {
    retry_log_ = std::move(log);
  }

  // ---- Cluster state --------------------------------------------------------

  // `address` may be a coordinator's or a server's. The first state is newer
  // than `after_version`. `cluster_id` 0 = any. Does not wait. `executor`
  // outlives it.
  std::unique_ptr<StateStream> Watch(ClientExecutor& executor,
                                     const std::string& address,
                                     uint64_t cluster_id,
                                     uint64_t after_version);
  // The current state, from whichever address answers first.
  Answer<v1::ClusterState> State(absl::Duration timeout);

  // ---- Coordinator ----------------------------------------------------------

  Answer<v1::CreateTableReply> CreateTable(const v1::TableSpec& spec,
                                           absl::Duration timeout);
  // Creates all tables in one state change, or none. The response has the
  // first table, and the others in `further_tables`.
  // `specs` is not empty. An error about one of several tables begins with
  // "table NAME".
  Answer<v1::CreateTableReply> CreateTables(
      const std::vector<v1::TableSpec>& specs, absl::Duration timeout);
  Answer<v1::Table> DescribeTable(const std::string& name,
                                  absl::Duration timeout);
  Answer<v1::Table> AlterTable(const v1::AlterTableRequest& request,
                               absl::Duration timeout);
  absl::Status DropTable(const std::string& name, absl::Duration timeout);
  // Drops those of the tables that ListTables shows, in one state change.
  absl::Status DropTables(const std::vector<std::string>& names,
                          absl::Duration timeout);
  Answer<v1::ListTablesReply> ListTables(absl::Duration timeout);

  Answer<v1::ClusterDate> ReadDate(absl::Duration timeout);

  Answer<v1::OpenSessionReply> OpenSession(absl::Duration timeout);
  Answer<v1::RenewSessionReply> RenewSession(uint64_t session,
                                             absl::Duration timeout);
  // Lets the servers drop the session's responses. It makes one short attempt,
  // because the servers also drop them after a while.
  void CloseSession(uint64_t session);

  Answer<v1::CreateJobReply> CreateJob(const v1::JobSpec& spec,
                                       absl::Duration timeout);
  // Repeated only for outage_wait().
  Answer<v1::JoinJobReply> JoinJob(const std::string& job,
                                   const std::string& host, int64_t pid,
                                   absl::Duration timeout);
  absl::Status LeaveJob(const v1::LeaveJobRequest& request,
                        absl::Duration timeout);
  Answer<v1::WorkerHeartbeatReply> WorkerHeartbeat(
      const v1::WorkerHeartbeatRequest& request, absl::Duration timeout);
  Answer<v1::LeaseDataReply> LeaseData(const v1::LeaseDataRequest& request,
                                       absl::Duration timeout);
  absl::Status Barrier(const v1::BarrierRequest& request,
                       absl::Duration timeout);
  Answer<v1::JobReport> DescribeJob(const std::string& name,
                                    absl::Duration timeout);
  // As DescribeJob, but ignores workers that are only listed (Job::List).
  Answer<v1::JobReport> DescribeStoredJob(const std::string& name,
                                          absl::Duration timeout);
  Answer<v1::ListJobsReply> ListJobs(absl::Duration timeout);
  // The same with only the newest `finished_max` finished jobs.
  Answer<v1::ListJobsReply> ListRecentJobs(uint32_t finished_max,
                                           absl::Duration timeout);
  absl::Status StopJob(const std::string& name, absl::Duration timeout);
  absl::Status DeleteJob(const std::string& name, absl::Duration timeout);
  // As DeleteJob, but the history keeps the job's runs.
  absl::Status WithdrawJob(const std::string& name, absl::Duration timeout);
  // Returns once `server` serves the shard.
  absl::Status TransferShard(uint32_t shard, uint32_t server,
                             absl::Duration timeout);
  // The shard goes on from what `server` has, or (0) empty; all else is lost.
  // Returns once it is served. `copy` is what that server showed, or null.
  Answer<v1::UnsafePromoteReply> UnsafePromote(uint32_t shard, uint32_t server,
                                               const v1::ShardStats* copy,
                                               absl::Duration timeout);
  absl::Status AcknowledgeLosses(const std::vector<uint64_t>& ids,
                                 absl::Duration timeout);
  absl::Status RecordErasure(const v1::RecordErasureRequest& request,
                             absl::Duration timeout);
  // Sent at most once.
  absl::Status ReportUnreachable(const v1::ReportUnreachableRequest& request,
                                 absl::Duration timeout);
  // Or, with `undo`, lets it take part again. Returns when that is known.
  absl::Status DrainServer(uint32_t server, bool undo, absl::Duration timeout);
  // Sets the bandwidth of rebuilds and moves per server; 0 removes the limit.
  absl::Status LimitRebuilds(uint64_t bytes_per_second, absl::Duration timeout);
  Answer<v1::Quota> SetQuota(const v1::SetQuotaRequest& request,
                             absl::Duration timeout);
  Answer<v1::ListQuotasReply> ListQuotas(absl::Duration timeout);
  Answer<v1::ListRunsReply> ListRuns(const v1::ListRunsRequest& request,
                                     absl::Duration timeout);
  Answer<v1::ListEventsReply> ListEvents(absl::Duration timeout);
  // Rebuilds the coordinator's store from the servers if it is lost or stale.
  Answer<v1::RecoverClusterReply> RecoverCluster(bool allow_missing_servers,
                                                 absl::Duration timeout);

  Answer<v1::PollGroupReply> PollGroup(const v1::PollGroupRequest& request,
                                       absl::Duration timeout);

  // ---- Snapshots (snapshot.proto) -------------------------------------------

  Answer<v1::SnapshotProgress> CreateSnapshot(
      const v1::CreateSnapshotRequest& request, absl::Duration timeout);
  Answer<v1::PublishRestoreReply> PublishRestore(
      const v1::PublishRestoreRequest& request, absl::Duration timeout);
  absl::Status RecordErasureLog(const v1::RecordErasureLogRequest& request,
                                absl::Duration timeout);
  Answer<v1::ShareErasuresReply> ShareErasures(
      const v1::ShareErasuresRequest& request, absl::Duration timeout);
  Answer<v1::ListErasedKeysReply> ListErasedKeys(
      const v1::ListErasedKeysRequest& request, absl::Duration timeout);
  // Sent at most once.
  Answer<v1::CopyId> StartCopy(const v1::StartCopyRequest& request,
                               absl::Duration timeout);
  Answer<v1::SnapshotProgress> PollCopy(const v1::CopyId& copy,
                                        absl::Duration timeout);
  Answer<v1::ListOperationsReply> ListOperations(absl::Duration timeout);
  Answer<v1::Operation> CancelOperation(uint64_t id, absl::Duration timeout);
  absl::Status SetSchedule(const v1::SnapshotSchedule& schedule,
                           absl::Duration timeout);
  absl::Status DeleteSchedule(const std::string& name, absl::Duration timeout);
  Answer<v1::ListSchedulesReply> ListSchedules(absl::Duration timeout);

  // ---- One process ----------------------------------------------------------

  // `all_replicas`: of shards too that are held and not served there.
  Answer<v1::StatsReply> Stats(const std::string& address,
                               absl::Duration timeout,
                               bool all_replicas = false);
  // The statistics with `job_tables`.
  Answer<v1::StatsReply> JobTables(const std::string& address,
                                   absl::Duration timeout);
  // One round trip that costs the process no work: gRPC's health check.
  absl::Status Ping(const std::string& address, absl::Duration timeout);
  Answer<v1::ChecksumReply> Checksum(const std::string& address, uint32_t table,
                                     absl::Duration timeout);
  // Starts or polls a purge.
  Answer<v1::PurgeReply> Purge(const std::string& address,
                               const v1::PurgeRequest& request,
                               absl::Duration timeout);
  // Asked ten times a second. False ends the call with CANCELLED.
  using KeepWaiting = std::function<bool()>;
  // `limit` 0 = as many as one reply may have. A reply may have fewer keys, or
  // none. If it sets `more`, it also sets `next`, whatever the server's
  // release.
  Answer<v1::ListKeysReply> ListKeys(const std::string& address,
                                     const v1::ListKeysRequest& request,
                                     absl::Duration timeout,
                                     const KeepWaiting& keep_waiting);
  Answer<v1::TopKReply> TopK(const std::string& address,
                             const v1::TopKRequest& request,
                             absl::Duration timeout,
                             const KeepWaiting& keep_waiting = nullptr);

  // Whether the first lookup of the host name in `address` is still pending.
  bool IsResolving(const std::string& address);

  // Valid for as long as this object.
  ControlChannel& ChannelTo(const std::string& address);

 private:
  // kWithinTimeout: as kYes, but outage_wait() does not prolong it.
  enum class Repeat { kYes, kWithinTimeout, kNo };

  // Calls `method` of the Coordinator's stub; an error knows what was tried.
  // Defined in control_internal.h.
  template <typename Reply, typename Request, typename Method>
  Answer<Reply> Ask(Method method, const Request& request,
                    absl::Duration timeout, Repeat repeat = Repeat::kYes);
  template <typename Reply, typename Request, typename Method>
  Answer<Reply> AskInTurn(Method method, const Request& request,
                          const Deadline& deadline, Repeat repeat,
                          Tried& tried);
  // Calls `method` of a stub at `address`.
  template <typename Reply, typename Request, typename Method>
  Answer<Reply> AskAdmin(const std::string& address, Method method,
                         const Request& request, absl::Duration timeout);
  // The same with a stub's asynchronous method.
  template <typename Reply, typename Request, typename Method>
  Answer<Reply> AskWhile(const std::string& address, Method method,
                         const Request& request, absl::Duration timeout,
                         const KeepWaiting& keep_waiting);

  const std::vector<std::string> addresses_;
  const tls::CredentialsPtr tls_;
  const SteadyClock default_clock_{};
  const Clock& clock_ = default_clock_;
  // Index of the coordinator found last. Relaxed: a hint.
  std::atomic<size_t> preferred_{0};
  std::atomic<int64_t> slack_ms_{0};         // relaxed: a number on its own
  std::shared_ptr<OutageWait> outage_wait_;  // shared so that it is opaque
  std::function<void(const absl::Status&)> retry_log_;  // may be empty
  UseCount requests_;
  Mutex mu_;
  // Entries are never removed, so references to them stay valid.
  std::map<std::string, ControlChannel> channels_ ABSL_GUARDED_BY(mu_);
};

}  // namespace client
}  // namespace paramo
