#include "server/coordinator/snapshots/agents.h"

#include <grpcpp/grpcpp.h>

#include <algorithm>
#include <type_traits>

#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/transport/grpc_time.h"
#include "common/transport/settings.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/snapshot.grpc.pb.h"

namespace paramo {
namespace {

using Stub = v1::SnapshotAgent::Stub;

constexpr absl::Duration kCallTimeout = absl::Seconds(5);

absl::Status ToStatus(const grpc::Status& status) {
  switch (status.error_code()) {
    case grpc::UNAVAILABLE:
    case grpc::DEADLINE_EXCEEDED:
    case grpc::CANCELLED:
      return absl::AbortedError(status.error_message());
    default:
      return {static_cast<absl::StatusCode>(status.error_code()),
              status.error_message()};
  }
}

v1::AttemptId IdOf(uint64_t attempt) {
  v1::AttemptId id;
  id.set_attempt(attempt);
  return id;
}

}  // namespace

template <typename Reply, typename Method, typename Request>
absl::StatusOr<std::vector<Reply>> Agents::CallAll(Method method,
                                                   const Request& request) {
  struct Call {
    grpc::ClientContext context;
    grpc::Status status;
    std::unique_ptr<grpc::ClientAsyncResponseReader<Reply>> reader;
    std::string server;
  };
  grpc::CompletionQueue queue;
  std::vector<Call> calls(agents_.size());
  std::vector<Reply> replies(agents_.size());
  size_t open = 0;
  for (const auto& [id, agent] : agents_) {
    // NOLINTNEXTLINE(performance-unnecessary-copy-initialization)
    Request own = request;
    if constexpr (!std::is_same_v<Request, v1::AttemptId>) {
      Restrict(*own.mutable_plan(), agent);
    }
    Call& call = calls[open];
    call.server = absl::StrCat("server ", id, " (", agent.address, ")");
    call.context.set_deadline(GrpcDeadline(kCallTimeout));
    call.reader = (Stub(agent.channel).*method)(&call.context, own, &queue);
    call.reader->Finish(&replies[open++], &call.status, &call);
  }
  absl::Status status;
  void* tag = nullptr;
  for (bool ok = false; open > 0 && queue.Next(&tag, &ok); --open) {
    const Call& call = *static_cast<Call*>(tag);
    status.Update(Annotate(ToStatus(call.status), call.server));
  }
  PARAMO_RETURN_IF_ERROR(status);
  return replies;
}

absl::StatusOr<std::unique_ptr<Agents>> Agents::Connect(
    const v1::ClusterState& state, const tls::CredentialsPtr& tls,
    WritesByJob* writes) {
  std::map<uint32_t, const v1::Server*> up;
  for (const v1::Server& server : state.servers()) {
    if (server.status() == v1::SERVER_STATUS_UP) {
      up[server.id()] = &server;
    }
  }
  auto agents = std::make_unique<Agents>();
  for (const v1::Shard& shard : state.shards()) {
    if (shard.fencing() || !up.contains(shard.primary())) {
      return absl::AbortedError(
          absl::StrCat("shard ", shard.id(), " has no primary"));
    }
    agents->agents_[shard.primary()].shards.push_back(shard.id());
  }
  for (auto& [id, agent] : agents->agents_) {
    agent.address = up[id]->address();
    agent.channel = MakeControlChannel(agent.address, tls);
  }
  v1::AttemptId probe;
  probe.set_list_jobs(writes != nullptr);
  PARAMO_ASSIGN_OR_RETURN(const auto replies, agents->CallAll<v1::PollReply>(
                                                  &Stub::AsyncPoll, probe));
  for (const v1::PollReply& reply : replies) {
    if (writes != nullptr) AddJobWrites(reply.job_tables(), *writes);
  }
  agents->attempt_ = MakeRandomId();
  return agents;
}

// A server that misses the request ends the attempt when its lease expires.
Agents::~Agents() {
  if (attempt_ == 0) return;
  CallAll<v1::AttemptId>(&Stub::AsyncCancel, IdOf(attempt_)).IgnoreError();
}

absl::StatusOr<std::vector<v1::HoldReply>> Agents::Hold(
    const v1::HoldRequest& request) {
  return CallAll<v1::HoldReply>(&Stub::AsyncHold, request);
}

absl::StatusOr<std::vector<v1::CutReply>> Agents::Cut(
    const v1::CutRequest& request) {
  return CallAll<v1::CutReply>(&Stub::AsyncCut, request);
}

absl::StatusOr<std::vector<v1::PollReply>> Agents::Poll() {
  return CallAll<v1::PollReply>(&Stub::AsyncPoll, IdOf(attempt_));
}

void Agents::Restrict(v1::CapturePlan& plan, const Agent& agent) const {
  plan.set_attempt(attempt_);
  google::protobuf::Map<uint32_t, uint64_t> own;
  for (const ShardId id : agent.shards) own[id] = plan.shards().at(id);
  plan.mutable_shards()->swap(own);
}

}  // namespace paramo
