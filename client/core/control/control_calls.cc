// The methods of Control that wrap one RPC each.
#include <grpcpp/generic/generic_stub.h>

#include "absl/strings/str_cat.h"
#include "client/core/control/control_internal.h"
#include "common/base/build.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/clock/deadline.h"
#include "paramo/v1/search.grpc.pb.h"

namespace paramo::client {

// ---- Coordinator ------------------------------------------------------------

using Coordinator = v1::Coordinator::Stub;

Answer<v1::CreateTableReply> Control::CreateTable(const v1::TableSpec& spec,
                                                  absl::Duration timeout) {
  v1::CreateTableRequest request;
  *request.mutable_spec() = spec;
  return Ask<v1::CreateTableReply>(&Coordinator::CreateTable, request, timeout);
}

Answer<v1::Table> Control::DescribeTable(const std::string& name,
                                         absl::Duration timeout) {
  v1::DescribeTableRequest request;
  request.set_name(name);
  return Ask<v1::Table>(&Coordinator::DescribeTable, request, timeout);
}

Answer<v1::Table> Control::AlterTable(const v1::AlterTableRequest& request,
                                      absl::Duration timeout) {
  return Ask<v1::Table>(&Coordinator::AlterTable, request, timeout);
}

absl::Status Control::DropTable(const std::string& name,
                                absl::Duration timeout) {
  const Deadline deadline(clock_, timeout);
  Answer<v1::Table> table = DescribeTable(name, timeout);
  if (!table.ok()) return table.status();
  v1::DropTableRequest request;
  request.set_name(name);
  request.set_id((*table)->id());  // or the second of two would find nothing
  timeout = deadline.left();
  return Ask<v1::DropTableReply>(&Coordinator::DropTable, request, timeout)
      .status();
}

Answer<v1::ListTablesReply> Control::ListTables(absl::Duration timeout) {
  return Ask<v1::ListTablesReply>(&Coordinator::ListTables,
                                  v1::ListTablesRequest(), timeout);
}

Answer<v1::OpenSessionReply> Control::OpenSession(absl::Duration timeout) {
  return Ask<v1::OpenSessionReply>(&Coordinator::OpenSession,
                                   v1::OpenSessionRequest(), timeout);
}

Answer<v1::RenewSessionReply> Control::RenewSession(uint64_t session,
                                                    absl::Duration timeout) {
  v1::RenewSessionRequest request;
  request.set_session(session);
  return Ask<v1::RenewSessionReply>(&Coordinator::RenewSession, request,
                                    timeout, Repeat::kWithinTimeout);
}

void Control::CloseSession(uint64_t session) {
  constexpr absl::Duration kTimeout = absl::Milliseconds(250);
  v1::RenewSessionRequest request;
  request.set_session(session);
  request.set_closed(true);
  Ask<v1::RenewSessionReply>(&Coordinator::RenewSession, request, kTimeout,
                             Repeat::kNo)
      .IgnoreError();
}

Answer<v1::CreateJobReply> Control::CreateJob(const v1::JobSpec& spec,
                                              absl::Duration timeout) {
  v1::CreateJobRequest request;
  *request.mutable_spec() = spec;
  return Ask<v1::CreateJobReply>(&Coordinator::CreateJob, request, timeout);
}

Answer<v1::JoinJobReply> Control::JoinJob(const std::string& job,
                                          const std::string& host, int64_t pid,
                                          absl::Duration timeout) {
  v1::JoinJobRequest request;
  request.set_job(job);
  request.set_host(host);
  request.set_pid(pid);
  request.set_request_id(MakeRandomId());
  request.set_build(kBuild);
  const bool waits = outage_wait_ != nullptr && outage_wait_->is_set();
  return Ask<v1::JoinJobReply>(&Coordinator::JoinJob, request, timeout,
                               waits ? Repeat::kYes : Repeat::kNo);
}

absl::Status Control::LeaveJob(const v1::LeaveJobRequest& request,
                               absl::Duration timeout) {
  // A worker that has failed can leave it to its lease.
  const Repeat repeat =
      request.error().empty() ? Repeat::kYes : Repeat::kWithinTimeout;
  return Ask<v1::LeaveJobReply>(&Coordinator::LeaveJob, request, timeout,
                                repeat)
      .status();
}

Answer<v1::WorkerHeartbeatReply> Control::WorkerHeartbeat(
    const v1::WorkerHeartbeatRequest& request, absl::Duration timeout) {
  return Ask<v1::WorkerHeartbeatReply>(&Coordinator::WorkerHeartbeat, request,
                                       timeout, Repeat::kWithinTimeout);
}

Answer<v1::LeaseDataReply> Control::LeaseData(
    const v1::LeaseDataRequest& request, absl::Duration timeout) {
  return Ask<v1::LeaseDataReply>(&Coordinator::LeaseData, request, timeout,
                                 Repeat::kWithinTimeout);
}

absl::Status Control::Barrier(const v1::BarrierRequest& request,
                              absl::Duration timeout) {
  return Ask<v1::BarrierReply>(&Coordinator::Barrier, request, timeout,
                               Repeat::kWithinTimeout)
      .status();
}

Answer<v1::JobReport> Control::DescribeJob(const std::string& name,
                                           absl::Duration timeout) {
  v1::DescribeJobRequest request;
  request.set_name(name);
  return Ask<v1::JobReport>(&Coordinator::DescribeJob, request, timeout);
}

Answer<v1::JobReport> Control::DescribeStoredJob(const std::string& name,
                                                 absl::Duration timeout) {
  v1::DescribeJobRequest request;
  request.set_name(name);
  request.set_omit_listing(true);
  return Ask<v1::JobReport>(&Coordinator::DescribeJob, request, timeout);
}

Answer<v1::ListJobsReply> Control::ListRecentJobs(uint32_t finished_max,
                                                  absl::Duration timeout) {
  v1::ListJobsRequest request;
  request.set_finished_max(finished_max);
  return Ask<v1::ListJobsReply>(&Coordinator::ListJobs, request, timeout);
}

Answer<v1::ListJobsReply> Control::ListJobs(absl::Duration timeout) {
  return Ask<v1::ListJobsReply>(&Coordinator::ListJobs, v1::ListJobsRequest(),
                                timeout);
}

absl::Status Control::StopJob(const std::string& name, absl::Duration timeout) {
  v1::StopJobRequest request;
  request.set_name(name);
  return Ask<v1::StopJobReply>(&Coordinator::StopJob, request, timeout)
      .status();
}

absl::Status Control::DeleteJob(const std::string& name,
                                absl::Duration timeout) {
  v1::DeleteJobRequest request;
  request.set_name(name);
  return Ask<v1::DeleteJobReply>(&Coordinator::DeleteJob, request, timeout)
      .status();
}

absl::Status Control::WithdrawJob(const std::string& name,
                                  absl::Duration timeout) {
  v1::DeleteJobRequest request;
  request.set_name(name);
  request.set_keeps_history(true);
  return Ask<v1::DeleteJobReply>(&Coordinator::DeleteJob, request, timeout)
      .status();
}

absl::Status Control::TransferShard(uint32_t shard, uint32_t server,
                                    absl::Duration timeout) {
  v1::TransferShardRequest request;
  request.set_shard(shard);
  request.set_to(server);
  return Ask<v1::TransferShardReply>(&Coordinator::TransferShard, request,
                                     timeout)
      .status();
}

Answer<v1::UnsafePromoteReply> Control::UnsafePromote(
    uint32_t shard, uint32_t server, const v1::ShardStats* copy,
    absl::Duration timeout) {
  v1::UnsafePromoteRequest request;
  request.set_shard(shard);
  request.set_server(server);
  request.set_empty(server == 0);
  request.set_accept_data_loss(true);
  if (copy != nullptr && !copy->replaying()) {
    request.mutable_copy()->mutable_committed()->set_history(copy->history());
    request.mutable_copy()->set_last_epoch(copy->last_epoch());
    request.mutable_copy()->set_last_lsn(copy->last_lsn());
  }
  return Ask<v1::UnsafePromoteReply>(&Coordinator::UnsafePromote, request,
                                     timeout, Repeat::kNo);
}

absl::Status Control::AcknowledgeLosses(const std::vector<uint64_t>& ids,
                                        absl::Duration timeout) {
  v1::AcknowledgeLossesRequest request;
  request.mutable_ids()->Assign(ids.begin(), ids.end());
  return Ask<v1::AcknowledgeLossesReply>(&Coordinator::AcknowledgeLosses,
                                         request, timeout)
      .status();
}

absl::Status Control::RecordErasure(const v1::RecordErasureRequest& request,
                                    absl::Duration timeout) {
  return Ask<v1::RecordErasureReply>(&Coordinator::RecordErasure, request,
                                     timeout)
      .status();
}

absl::Status Control::ReportUnreachable(
    const v1::ReportUnreachableRequest& request, absl::Duration timeout) {
  return Ask<v1::ReportUnreachableReply>(&Coordinator::ReportUnreachable,
                                         request, timeout, Repeat::kNo)
      .status();
}

absl::Status Control::DrainServer(uint32_t server, bool undo,
                                  absl::Duration timeout) {
  v1::DrainServerRequest request;
  request.set_server(server);
  request.set_undo(undo);
  return Ask<v1::DrainServerReply>(&Coordinator::DrainServer, request, timeout)
      .status();
}

absl::Status Control::LimitRebuilds(uint64_t bytes_per_second,
                                    absl::Duration timeout) {
  v1::LimitRebuildsRequest request;
  request.set_bytes_per_second(bytes_per_second);
  return Ask<v1::LimitRebuildsReply>(&Coordinator::LimitRebuilds, request,
                                     timeout)
      .status();
}

Answer<v1::Quota> Control::SetQuota(const v1::SetQuotaRequest& request,
                                    absl::Duration timeout) {
  return Ask<v1::Quota>(&Coordinator::SetQuota, request, timeout);
}

Answer<v1::ClusterDate> Control::ReadDate(absl::Duration timeout) {
  return Ask<v1::ClusterDate>(&Coordinator::ReadDate, v1::ReadDateRequest(),
                              timeout);
}

Answer<v1::ListQuotasReply> Control::ListQuotas(absl::Duration timeout) {
  return Ask<v1::ListQuotasReply>(&Coordinator::ListQuotas,
                                  v1::ListQuotasRequest(), timeout);
}

Answer<v1::ListRunsReply> Control::ListRuns(const v1::ListRunsRequest& request,
                                            absl::Duration timeout) {
  return Ask<v1::ListRunsReply>(&Coordinator::ListRuns, request, timeout);
}

Answer<v1::ListEventsReply> Control::ListEvents(absl::Duration timeout) {
  return Ask<v1::ListEventsReply>(&Coordinator::ListEvents,
                                  v1::ListEventsRequest(), timeout);
}

Answer<v1::RecoverClusterReply> Control::RecoverCluster(
    bool allow_missing_servers, absl::Duration timeout) {
  v1::RecoverClusterRequest request;
  request.set_allow_missing_servers(allow_missing_servers);
  return Ask<v1::RecoverClusterReply>(&Coordinator::RecoverCluster, request,
                                      timeout);
}

Answer<v1::PollGroupReply> Control::PollGroup(
    const v1::PollGroupRequest& request, absl::Duration timeout) {
  return Ask<v1::PollGroupReply>(&v1::Rendezvous::Stub::PollGroup, request,
                                 timeout);
}

// ---- Snapshots --------------------------------------------------------------

Answer<v1::SnapshotProgress> Control::CreateSnapshot(
    const v1::CreateSnapshotRequest& request, absl::Duration timeout) {
  return Ask<v1::SnapshotProgress>(&v1::Snapshots::Stub::CreateSnapshot,
                                   request, timeout);
}

Answer<v1::PublishRestoreReply> Control::PublishRestore(
    const v1::PublishRestoreRequest& request, absl::Duration timeout) {
  v1::PublishRestoreRequest marked = request;
  marked.set_applies_erasures(true);
  return Ask<v1::PublishRestoreReply>(&v1::Snapshots::Stub::PublishRestore,
                                      marked, timeout);
}

absl::Status Control::RecordErasureLog(
    const v1::RecordErasureLogRequest& request, absl::Duration timeout) {
  return Ask<v1::RecordErasureLogReply>(&v1::Snapshots::Stub::RecordErasureLog,
                                        request, timeout)
      .status();
}

Answer<v1::ShareErasuresReply> Control::ShareErasures(
    const v1::ShareErasuresRequest& request, absl::Duration timeout) {
  return Ask<v1::ShareErasuresReply>(&v1::Snapshots::Stub::ShareErasures,
                                     request, timeout);
}

Answer<v1::ListErasedKeysReply> Control::ListErasedKeys(
    const v1::ListErasedKeysRequest& request, absl::Duration timeout) {
  return Ask<v1::ListErasedKeysReply>(&v1::Snapshots::Stub::ListErasedKeys,
                                      request, timeout);
}

Answer<v1::CopyId> Control::StartCopy(const v1::StartCopyRequest& request,
                                      absl::Duration timeout) {
  return Ask<v1::CopyId>(&v1::Snapshots::Stub::StartCopy, request, timeout,
                         Repeat::kNo);
}

Answer<v1::SnapshotProgress> Control::PollCopy(const v1::CopyId& copy,
                                               absl::Duration timeout) {
  return Ask<v1::SnapshotProgress>(&v1::Snapshots::Stub::PollCopy, copy,
                                   timeout);
}

Answer<v1::ListOperationsReply> Control::ListOperations(
    absl::Duration timeout) {
  return Ask<v1::ListOperationsReply>(&v1::Snapshots::Stub::ListOperations,
                                      v1::ListOperationsRequest(), timeout);
}

Answer<v1::Operation> Control::CancelOperation(uint64_t id,
                                               absl::Duration timeout) {
  v1::CancelOperationRequest request;
  request.set_id(id);
  return Ask<v1::Operation>(&v1::Snapshots::Stub::CancelOperation, request,
                            timeout);
}

absl::Status Control::SetSchedule(const v1::SnapshotSchedule& schedule,
                                  absl::Duration timeout) {
  return Ask<v1::ScheduleStatus>(&v1::Snapshots::Stub::SetSchedule, schedule,
                                 timeout)
      .status();
}

absl::Status Control::DeleteSchedule(const std::string& name,
                                     absl::Duration timeout) {
  v1::DeleteScheduleRequest request;
  request.set_name(name);
  return Ask<v1::DeleteScheduleReply>(&v1::Snapshots::Stub::DeleteSchedule,
                                      request, timeout)
      .status();
}

Answer<v1::ListSchedulesReply> Control::ListSchedules(absl::Duration timeout) {
  return Ask<v1::ListSchedulesReply>(&v1::Snapshots::Stub::ListSchedules,
                                     v1::ListSchedulesRequest(), timeout);
}

// ---- One process ------------------------------------------------------------

Answer<v1::StatsReply> Control::Stats(const std::string& address,
                                      absl::Duration timeout,
                                      bool all_replicas) {
  v1::StatsRequest request;
  request.set_all_replicas(all_replicas);
  return AskAdmin<v1::StatsReply>(address, &v1::Admin::Stub::Stats, request,
                                  timeout);
}

Answer<v1::PurgeReply> Control::Purge(const std::string& address,
                                      const v1::PurgeRequest& request,
                                      absl::Duration timeout) {
  return AskAdmin<v1::PurgeReply>(address, &v1::Purger::Stub::Purge, request,
                                  timeout);
}

absl::Status Control::Ping(const std::string& address, absl::Duration timeout) {
  grpc::CompletionQueue queue;
  grpc::ClientContext context;
  context.set_deadline(GrpcDeadline(timeout));
  const grpc::Slice nothing;
  grpc::ByteBuffer reply;
  grpc::Status status;
  grpc::GenericStub stub(ChannelTo(address).Get());
  const auto call =
      stub.PrepareUnaryCall(&context, "/grpc.health.v1.Health/Check",
                            grpc::ByteBuffer(&nothing, 1), &queue);
  call->StartCall();
  call->Finish(&reply, &status, /*tag=*/&status);
  void* tag = nullptr;
  bool ok = false;
  queue.Next(&tag, &ok);
  return status.ok() ? absl::OkStatus() : ToAbsl(status, address);
}

Answer<v1::StatsReply> Control::JobTables(const std::string& address,
                                          absl::Duration timeout) {
  v1::StatsRequest request;
  request.set_job_tables(true);
  return AskAdmin<v1::StatsReply>(address, &v1::Admin::Stub::Stats, request,
                                  timeout);
}

Answer<v1::ChecksumReply> Control::Checksum(const std::string& address,
                                            uint32_t table,
                                            absl::Duration timeout) {
  v1::ChecksumRequest request;
  request.set_table(table);
  return AskAdmin<v1::ChecksumReply>(address, &v1::Admin::Stub::Checksum,
                                     request, timeout);
}

Answer<v1::ListKeysReply> Control::ListKeys(const std::string& address,
                                            const v1::ListKeysRequest& request,
                                            absl::Duration timeout,
                                            const KeepWaiting& keep_waiting) {
  PARAMO_ASSIGN_OR_RETURN(
      auto reply,
      AskWhile<v1::ListKeysReply>(address, &v1::Admin::Stub::AsyncListKeys,
                                  request, timeout, keep_waiting));
  if (!reply->more() || reply->next() > request.from()) return reply;
  return absl::DataLossError(
      absl::StrCat(address, " sent a list of keys that does not advance"));
}

Answer<v1::TopKReply> Control::TopK(const std::string& address,
                                    const v1::TopKRequest& request,
                                    absl::Duration timeout,
                                    const KeepWaiting& keep_waiting) {
  return AskWhile<v1::TopKReply>(address, &v1::Search::Stub::AsyncTopK, request,
                                 timeout, keep_waiting);
}

}  // namespace paramo::client
