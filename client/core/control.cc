#include "client/core/control.h"

#include <algorithm>
#include <thread>
#include <type_traits>
#include <utility>

#include <grpcpp/grpcpp.h>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "client/core/tried.h"
#include "common/base/status.h"
#include "common/routing/features.h"
#include "common/transport/client/data_client.h"
#include "common/transport/client/state_reader.h"
#include "common/transport/not_leading.h"
#include "common/transport/resolver.h"
#include "paramo/v1/admin.grpc.pb.h"
#include "paramo/v1/control.grpc.pb.h"
#include "paramo/v1/rendezvous.grpc.pb.h"
#include "paramo/v1/snapshot.grpc.pb.h"

namespace paramo::client {
namespace {

// Between rounds over all addresses when none answers.
constexpr absl::Duration kPauseFirst = absl::Milliseconds(20);
constexpr absl::Duration kPauseMax = absl::Milliseconds(500);

// With several addresses: for one to connect, and for one to answer. A change
// waits up to 2 s for the servers.
constexpr absl::Duration kConnectTime = absl::Seconds(1);
constexpr absl::Duration kAttemptTime = absl::Seconds(3);

absl::Status At(const std::string& address, const absl::Status& status) {
  if (!absl::IsUnavailable(status)) return status;
  return absl::UnavailableError(absl::StrCat(address, ": ", status.message()));
}

absl::Status ToAbsl(const grpc::Status& status, const std::string& address) {
  return At(address,
            absl::Status(static_cast<absl::StatusCode>(status.error_code()),
                         status.error_message()));
}

// Tries to connect; false at once when that fails.
bool IsConnected(grpc::Channel& channel, absl::Time deadline) {
  while (true) {
    const grpc_connectivity_state state =
        channel.GetState(/*try_to_connect=*/true);
    if (state == GRPC_CHANNEL_READY) return true;
    if (state == GRPC_CHANNEL_TRANSIENT_FAILURE ||
        !channel.WaitForStateChange(state, absl::ToChronoTime(deadline))) {
      return false;
    }
  }
}

// A paused coordinator holds its connection and says nothing: while others
// might lead, it is waited for only so long.
absl::Time AttemptDeadline(size_t addresses, absl::Time deadline) {
  if (addresses == 1) return deadline;
  return std::min(deadline, absl::Now() + kAttemptTime);
}

void SetDeadline(grpc::ClientContext& context, absl::Time deadline) {
  context.set_deadline(absl::ToChronoTime(deadline));
}

// Why `channel` did not connect, as UNAVAILABLE. gRPC gives the cause only as
// the error of a call, which fails at once on such a channel.
absl::Status ConnectError(ControlChannel& channel, const std::string& address) {
  const std::shared_ptr<grpc::Channel> current = channel.Get();
  std::string cause = "no answer";
  if (IsResolving(*current, address)) {
    cause = kNameNotResolved;
  } else if (current->GetState(/*try_to_connect=*/false) ==
             GRPC_CHANNEL_TRANSIENT_FAILURE) {
    grpc::ClientContext context;
    SetDeadline(context, absl::Now() + kPauseFirst);
    v1::ListTablesReply unused;
    const grpc::Status status =
        v1::Coordinator::NewStub(current)->ListTables(&context, {}, &unused);
    if (!status.ok()) absl::StrAppend(&cause, ": ", status.error_message());
  }
  return channel.Report(At(address, absl::UnavailableError(cause)));
}

// Deduces the service's stub from one of its methods.
template <typename Stub, typename Signature>
Stub StubOf(Signature Stub::*);

class GrpcStateStream final : public StateStream {
 public:
  GrpcStateStream(ClientExecutor& executor, ControlChannel& channel,
                  std::string address, const v1::WatchRequest& request)
      : address_(std::move(address)),
        channel_(channel),
        reader_(executor, channel.Get(), context_, request) {}

  std::unique_ptr<v1::ClusterState> Next() override {
    auto state = std::make_unique<v1::ClusterState>();
    if (!reader_.Read(*state)) return nullptr;
    return state;
  }
  absl::Status Finish() override {
    return channel_.Report(At(address_, reader_.Finish()));
  }
  void Cancel() override { context_.TryCancel(); }

 private:
  const std::string address_;
  ControlChannel& channel_;
  grpc::ClientContext context_;
  StateReader reader_;
};

}  // namespace

Control::Control(std::vector<std::string> addresses)
    : addresses_(std::move(addresses)) {}

Control::~Control() = default;

ControlChannel& Control::ChannelTo(const std::string& address) {
  MutexLock lock(mu_);
  return channels_.try_emplace(address, address).first->second;
}

bool Control::IsResolving(const std::string& address) {
  return paramo::IsResolving(*ChannelTo(address).Get(), address);
}

template <typename Reply, typename Request, typename Method>
Answer<Reply> Control::Ask(Method method, const Request& request,
                           absl::Duration timeout, Repeat repeat) {
  const absl::Time start = absl::Now();
  Tried tried;
  Answer<Reply> reply =
      AskInTurn<Reply>(method, request, start + timeout, repeat, tried);
  if (reply.ok()) return reply;
  tried.elapsed = absl::Now() - start;
  return WithTried(reply.status(), tried);
}

template <typename Reply, typename Request, typename Method>
Answer<Reply> Control::AskInTurn(Method method, const Request& request,
                                 absl::Time deadline, Repeat repeat,
                                 Tried& tried) {
  using Stub = decltype(StubOf(method));
  // One that waits for others, or that may not be sent twice, has all the time.
  const bool waits =
      std::is_same_v<Reply, v1::BarrierReply> || repeat == Repeat::kNo;
  absl::Duration pause = kPauseFirst;
  while (true) {
    absl::Status last;
    size_t not_coordinators = 0;
    const size_t first = preferred_.load(std::memory_order_relaxed);
    for (size_t i = 0; i < addresses_.size(); ++i) {
      const size_t index = (first + i) % addresses_.size();
      const std::string& address = addresses_[index];
      tried.endpoint = address;
      ++tried.attempts;
      ControlChannel& channel = ChannelTo(address);
      // One that cannot be reached must not use up everybody's time, and has
      // certainly done nothing.
      if (addresses_.size() > 1 &&
          !IsConnected(*channel.Get(),
                       std::min(deadline, absl::Now() + kConnectTime))) {
        last = ConnectError(channel, address);
        continue;
      }
      grpc::ClientContext context;
      SetDeadline(context, waits
                               ? deadline
                               : AttemptDeadline(addresses_.size(), deadline));
      auto reply = std::make_unique<Reply>();
      Stub stub(channel.Get());
      const grpc::Status status =
          (stub.*method)(&context, request, reply.get());
      last = channel.Report(ToAbsl(status, address));
      if (status.ok()) {
        preferred_.store(index, std::memory_order_relaxed);
        return reply;
      }
      if (status.error_code() == grpc::StatusCode::UNIMPLEMENTED) {
        ++not_coordinators;
        continue;
      }
      const bool nothing_happened =
          context.GetServerTrailingMetadata().count(kNotLeadingKey) > 0;
      if (nothing_happened) continue;
      const bool silent =
          status.error_code() == grpc::StatusCode::DEADLINE_EXCEEDED &&
          absl::Now() < deadline;
      if (status.error_code() != grpc::StatusCode::UNAVAILABLE && !silent) {
        return last;
      }
      if (repeat == Repeat::kNo) return last;
    }
    if (not_coordinators == addresses_.size()) {
      return absl::FailedPreconditionError(
          absl::StrCat("none of the addresses is a coordinator's (",
                       addresses_[0], addresses_.size() > 1 ? ", ..." : "",
                       "): add the coordinator's host:port to PARAMO_ADDRESS",
                       std::is_same_v<Stub, v1::Snapshots::Stub>
                           ? "; snapshots need version 0.2.0 or later"
                       : std::is_same_v<Stub, v1::Rendezvous::Stub>
                           ? "; groups need version 0.2.0 or later"
                           : ""));
    }
    if (absl::Now() + pause >= deadline) return last;
    absl::SleepFor(pause);
    pause = std::min(pause * 2, kPauseMax);
  }
}

template <typename Reply, typename Request, typename Method>
Answer<Reply> Control::AskAdmin(const std::string& address, Method method,
                                const Request& request,
                                absl::Duration timeout) {
  grpc::ClientContext context;
  SetDeadline(context, absl::Now() + timeout);
  auto reply = std::make_unique<Reply>();
  ControlChannel& channel = ChannelTo(address);
  auto stub = v1::Admin::NewStub(channel.Get());
  const grpc::Status status =
      (stub.get()->*method)(&context, request, reply.get());
  if (!status.ok()) return channel.Report(ToAbsl(status, address));
  return reply;
}

// ---- Cluster state ----------------------------------------------------------

std::unique_ptr<StateStream> Control::Watch(ClientExecutor& executor,
                                            const std::string& address,
                                            uint64_t cluster_id,
                                            uint64_t after_version) {
  v1::WatchRequest request;
  request.set_cluster_id(cluster_id);
  request.set_after_version(after_version);
  return std::make_unique<GrpcStateStream>(executor, ChannelTo(address),
                                           address, request);
}

Answer<v1::ClusterState> Control::State(absl::Duration timeout) {
  const absl::Time deadline = absl::Now() + timeout;
  ClientExecutor executor(/*threads=*/1);
  v1::WatchRequest request;
  request.set_once(true);
  absl::Duration pause = kPauseFirst;
  while (true) {
    absl::Status last;
    for (const std::string& address : addresses_) {
      ControlChannel& channel = ChannelTo(address);
      if (addresses_.size() > 1 &&
          !IsConnected(*channel.Get(),
                       std::min(deadline, absl::Now() + kConnectTime))) {
        last = ConnectError(channel, address);
        continue;
      }
      grpc::ClientContext context;
      SetDeadline(context, AttemptDeadline(addresses_.size(), deadline));
      StateReader reader(executor, channel.Get(), context, request);
      auto state = std::make_unique<v1::ClusterState>();
      if (reader.Read(*state)) {
        context.TryCancel();
        (void)reader.Finish();
        return state;
      }
      last = channel.Report(At(address, reader.Finish()));
    }
    if (!absl::IsUnavailable(last) && !absl::IsDeadlineExceeded(last)) {
      return last;
    }
    if (absl::Now() + pause >= deadline) return last;
    absl::SleepFor(pause);
    pause = std::min(pause * 2, kPauseMax);
  }
}

// ---- Coordinator ------------------------------------------------------------

using Coordinator = v1::Coordinator::Stub;

Answer<v1::CreateTableReply> Control::CreateTable(const v1::TableSpec& spec,
                                                  absl::Duration timeout) {
  if (HasRowLifecycle(spec)) {  // a 0.1.0 coordinator does not check this
    PARAMO_ASSIGN_OR_RETURN(const auto state, State(timeout));
    PARAMO_RETURN_IF_ERROR(CheckRowLifecycleSupport(*state));
  }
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
  const absl::Time deadline = absl::Now() + timeout;
  Answer<v1::Table> table = DescribeTable(name, timeout);
  if (!table.ok()) return table.status();
  v1::DropTableRequest request;
  request.set_name(name);
  request.set_id((*table)->id());  // or the second of two would find nothing
  timeout = deadline - absl::Now();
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
  return Ask<v1::JoinJobReply>(&Coordinator::JoinJob, request, timeout,
                               Repeat::kNo);
}

absl::Status Control::LeaveJob(const v1::LeaveJobRequest& request,
                               absl::Duration timeout) {
  return Ask<v1::LeaveJobReply>(&Coordinator::LeaveJob, request, timeout)
      .status();
}

Answer<v1::WorkerHeartbeatReply> Control::WorkerHeartbeat(
    const v1::WorkerHeartbeatRequest& request, absl::Duration timeout) {
  return Ask<v1::WorkerHeartbeatReply>(&Coordinator::WorkerHeartbeat, request,
                                       timeout);
}

Answer<v1::LeaseDataReply> Control::LeaseData(
    const v1::LeaseDataRequest& request, absl::Duration timeout) {
  return Ask<v1::LeaseDataReply>(&Coordinator::LeaseData, request, timeout);
}

absl::Status Control::Barrier(const v1::BarrierRequest& request,
                              absl::Duration timeout) {
  return Ask<v1::BarrierReply>(&Coordinator::Barrier, request, timeout)
      .status();
}

Answer<v1::JobReport> Control::DescribeJob(const std::string& name,
                                           absl::Duration timeout) {
  v1::DescribeJobRequest request;
  request.set_name(name);
  return Ask<v1::JobReport>(&Coordinator::DescribeJob, request, timeout);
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

absl::Status Control::TransferShard(uint32_t shard, uint32_t server,
                                    absl::Duration timeout) {
  v1::TransferShardRequest request;
  request.set_shard(shard);
  request.set_to(server);
  return Ask<v1::TransferShardReply>(&Coordinator::TransferShard, request,
                                     timeout)
      .status();
}

Answer<v1::UnsafePromoteReply> Control::UnsafePromote(uint32_t shard,
                                                      uint32_t server,
                                                      absl::Duration timeout) {
  v1::UnsafePromoteRequest request;
  request.set_shard(shard);
  request.set_server(server);
  request.set_empty(server == 0);
  request.set_accept_data_loss(true);
  return Ask<v1::UnsafePromoteReply>(&Coordinator::UnsafePromote, request,
                                     timeout, Repeat::kNo);
}

absl::Status Control::DrainServer(uint32_t server, bool undo,
                                  absl::Duration timeout) {
  v1::DrainServerRequest request;
  request.set_server(server);
  request.set_undo(undo);
  return Ask<v1::DrainServerReply>(&Coordinator::DrainServer, request, timeout)
      .status();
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
  return Ask<v1::PublishRestoreReply>(&v1::Snapshots::Stub::PublishRestore,
                                      request, timeout);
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

Answer<v1::ChecksumReply> Control::Checksum(const std::string& address,
                                            uint32_t table,
                                            absl::Duration timeout) {
  v1::ChecksumRequest request;
  request.set_table(table);
  return AskAdmin<v1::ChecksumReply>(address, &v1::Admin::Stub::Checksum,
                                     request, timeout);
}

Answer<v1::ListKeysReply> Control::ListKeys(const std::string& address,
                                            uint32_t table, uint32_t shard,
                                            uint64_t from, uint32_t limit,
                                            absl::Duration timeout) {
  v1::ListKeysRequest request;
  request.set_table(table);
  request.set_shard(shard);
  request.set_from(from);
  request.set_limit(limit);
  return AskAdmin<v1::ListKeysReply>(address, &v1::Admin::Stub::ListKeys,
                                     request, timeout);
}

}  // namespace paramo::client
