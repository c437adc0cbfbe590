#include "server/service/peer_service.h"

#include <algorithm>
#include <utility>

#include "common/base/together.h"
#include "common/wire/reply.h"
#include "server/service/replica_io.h"
#include "server/service/shard_host.h"
#include "server/shard/shard.h"

namespace paramo {
namespace {

Counter& Refused(MetricsRegistry& metrics, const char* reason) {
  return metrics.AddCounter("paramo_peer_refused_total",
                            "Replication messages not taken, by reason",
                            {{"reason", reason}});
}

}  // namespace

PeerService::PeerService(ShardHost& shards, PeerLinks& links, PushPacer& pacer,
                         MetricsRegistry& metrics)
    : shards_(shards),
      links_(links),
      pacer_(pacer),
      malformed_(Refused(metrics, "malformed")),
      damaged_(Refused(metrics, "damaged")),
      other_cluster_(Refused(metrics, "other_cluster")),
      other_incarnation_(Refused(metrics, "other_incarnation")),
      no_such_shard_(Refused(metrics, "no_such_shard")),
      // In the order of PeerVerdict.
      verdicts_{nullptr,
                &Refused(metrics, "not_held"),
                &Refused(metrics, "other_term"),
                &Refused(metrics, "gap"),
                &malformed_,
                &Refused(metrics, "conflict"),
                &Refused(metrics, "diverged")} {}

void PeerService::Start(const ServerIdentity& self, ReplicaIo& io) {
  MutexLock lock(mu_);
  self_ = self;
  io_ = &io;
}

void PeerService::Handle(std::unique_ptr<IncomingCall> call) {
  absl::StatusOr<PeerRequestView> request = ParsePeerRequest(call->request());
  if (!request.ok()) {
    CountUnread(request.status());
    return call->Fail(request.status());
  }
  ServerIdentity self;
  {
    MutexLock lock(mu_);
    self = self_;
  }
  if (request->cluster != self.cluster_id) {
    other_cluster_.Add();
    return call->Fail(
        absl::FailedPreconditionError("this server is of another cluster"));
  }
  progress_.fetch_add(1, std::memory_order_relaxed);
  if (request->to_incarnation != self.incarnation) {
    other_incarnation_.Add();
    return call->Reply(WritePeerReply(request->id, {}));
  }
  if (!request->checkpoint.empty()) {
    return TakeCheckpoint(std::move(call), *std::move(request));
  }
  const std::vector<PeerMessage> acks = links_.AcksDuring(request->from, [&] {
    Deliver(request->from, std::move(request->messages));
  });
  call->Reply(WritePeerReply(request->id, acks));
}

void PeerService::HandleReply(const ReplicaId& from, const Rope& reply) {
  absl::StatusOr<std::vector<PeerMessage>> messages = ParsePeerReply(reply);
  if (!messages.ok()) return CountUnread(messages.status());
  Deliver(from, *std::move(messages));
}

void PeerService::CountUnread(const absl::Status& status) {
  (absl::IsDataLoss(status) ? damaged_ : malformed_).Add();
}

void PeerService::Deliver(const ReplicaId& from,
                          std::vector<PeerMessage> messages) {
  const Together together;
  const std::vector<Shard*> all = shards_.shards();
  uint64_t pressure = 0;
  for (PeerMessage& message : messages) {
    if (message.kind == PeerMessage::Kind::kAck) {
      pressure = std::max(pressure, message.sum);
    }
    if (message.shard >= all.size()) {
      no_such_shard_.Add();
      continue;
    }
    Shard* shard = all[message.shard];
    shard->Post([this, shard, from, message = std::move(message)]() mutable {
      shard->WithReplica([&](Replica& replica, absl::Duration now) {
        const PeerVerdict verdict =
            replica.OnMessage(from, std::move(message), now);
        if (verdict == PeerVerdict::kTaken) return;
        verdicts_[static_cast<size_t>(verdict)]->Add();
      });
    });
  }
  if (pressure > 0)
    pacer_.NotePeerPressure(static_cast<double>(pressure) / 1e6);
}

void PeerService::TakeCheckpoint(std::unique_ptr<IncomingCall> call,
                                 PeerRequestView request) {
  ReplicaIo* io;
  {
    MutexLock lock(mu_);
    io = io_;
  }
  std::shared_ptr<IncomingCall> shared = std::move(call);  // with the job
  io->TakeCheckpoint(
      std::move(request.checkpoint),
      [shared, id = request.id](const absl::Status& status) {
        shared->Reply(wire::WriteReply(
            id, static_cast<uint32_t>(status.code()), wire::Reason::kNone, 0,
            std::string(status.message()), /*hello=*/nullptr));
      });
}

}  // namespace paramo
