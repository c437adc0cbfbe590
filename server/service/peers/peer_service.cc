#include "server/service/peers/peer_service.h"

#include <algorithm>
#include <functional>
#include <optional>
#include <utility>

#include "common/base/together.h"
#include "common/wire/reply.h"
#include "server/service/peers/rebuild_limiter.h"
#include "server/service/peers/replica_io.h"
#include "server/service/requests/helpers.h"
#include "server/service/shard_host.h"
#include "server/shard/shard.h"

namespace paramo {
namespace {

// Waking a thread costs more than the records of fewer shards.
constexpr size_t kHelpedShardsMin = 8;

// Applying this much, about 100 rows, takes longer than waking a thread.
constexpr size_t kHandedBytesMin = size_t{8} << 10;
// A helper takes the commits of further shards until it has this much.
constexpr size_t kHelperBytes = size_t{64} << 10;

// Calls `apply` for each item, on helpers as far as that pays, so that a link's
// thread can read the next message. The items of a shard keep their order.
template <typename Item, typename ShardOf, typename Apply>
void HandOver(Helpers& helpers, std::vector<Item> items, ShardOf shard_of,
              Apply apply) {
  std::ranges::stable_sort(items, {}, shard_of);
  for (auto end = items.begin(); end != items.end();) {
    const auto begin = end;
    size_t bytes = 0;
    while (end != items.end() && bytes < kHelperBytes) {
      Shard* shard = shard_of(*end);
      bytes += shard->round_hints().commit_bytes();
      while (end != items.end() && shard_of(*end) == shard) ++end;
    }
    const auto run = [apply, part = std::vector<Item>(begin, end)] {
      const Together together;
      for (const Item& item : part) apply(item);
    };
    if (bytes < kHandedBytesMin || !helpers.Call(run)) run();
  }
}

// A replica that catches up applies the records as soon as it takes them.
bool IsLargeCatchUp(const PeerMessage& message) {
  size_t bytes = 0;
  for (const SentRecord& sent : message.records) {
    if (sent.record.lsn() <= message.committed) bytes += sent.record.bytes();
  }
  return bytes >= kHelperBytes;
}

void PostApplyDeferred(Shard* shard) {
  shard->PostToReplica(
      [](Replica& replica, absl::Duration) { replica.ApplyDeferred(); });
}

Counter& Refused(MetricsRegistry& metrics, const char* reason) {
  return metrics.AddCounter("paramo_peer_refused_total",
                            "Replication messages not taken, by reason",
                            {{"reason", reason}});
}

}  // namespace

PeerService::PeerService(ShardHost& shards, PeerLinks& links, PushPacer& pacer,
                         RebuildLimiter& rebuilds, Helpers& helpers,
                         MetricsRegistry& metrics)
    : shards_(shards),
      links_(links),
      pacer_(pacer),
      rebuilds_(rebuilds),
      helpers_(helpers),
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
  std::vector<Shard*> deferred;
  const std::vector<PeerMessage> acks = links_.AcksDuring(request->from, [&] {
    deferred = Deliver(request->from, std::move(request->messages));
  });
  call->Reply(WritePeerReply(request->id, acks));
  ApplyDeferred(std::move(deferred));
}

// On an idle helper if there is one, so that this thread can read the primary's
// next message.
void PeerService::ApplyDeferred(std::vector<Shard*> shards) {
  if (shards.empty()) return;
  if (helpers_.are_many()) {
    return HandOver(helpers_, std::move(shards), std::identity(),
                    PostApplyDeferred);
  }
  const bool is_large = shards.size() >= kHelpedShardsMin;
  const size_t count = shards.size();
  const auto apply = [shards = std::move(shards)](size_t i) {
    if (i + 1 < shards.size()) shards[i + 1]->PrefetchFields();
    PostApplyDeferred(shards[i]);
  };
  if (is_large && helpers_.Call([&helpers = helpers_, count, apply] {
        helpers.Spread(count, apply);
      })) {
    return;
  }
  for (size_t i = 0; i < count; ++i) apply(i);
}

void PeerService::HandleReply(const ReplicaId& from, const Rope& reply) {
  absl::StatusOr<std::vector<PeerMessage>> messages = ParsePeerReply(reply);
  if (!messages.ok()) return CountUnread(messages.status());
  ApplyDeferred(Deliver(from, *std::move(messages)));
}

void PeerService::CountUnread(const absl::Status& status) {
  (absl::IsDataLoss(status) ? damaged_ : malformed_).Add();
}

std::vector<Shard*> PeerService::Deliver(const ReplicaId& from,
                                         std::vector<PeerMessage> messages) {
  std::vector<Shard*> deferred;
  std::vector<PeerMessage> commits;
  std::optional<Together> together(std::in_place);
  const std::vector<Shard*>& all = shards_.shards();
  uint64_t pressure = 0;
  uint64_t urgency = 0;
  for (PeerMessage& message : messages) {
    if (&message != &messages.back() && (&message + 1)->shard < all.size()) {
      all[(&message + 1)->shard]->PrefetchFields();
    }
    if (message.kind == PeerMessage::Kind::kAck) {
      pressure = std::max(pressure, message.sum);
      urgency = std::max(urgency, message.sum_lsn);
    }
    if (message.shard >= all.size()) {
      no_such_shard_.Add();
      continue;
    }
    Shard* shard = all[message.shard];
    if (message.kind == PeerMessage::Kind::kAppend) deferred.push_back(shard);
    if (message.kind == PeerMessage::Kind::kAck &&
        (helpers_.are_many() || shard->round_hints().closing())) {
      commits.push_back(std::move(message));
    } else if (IsLargeCatchUp(message) && shard->strand().TryClaim()) {
      DeliverTo(*shard, from, std::move(message));
      const auto drain = [shard] { shard->strand().Drain(); };
      if (!helpers_.Call(drain)) drain();
    } else {
      DeliverTo(*shard, from, std::move(message));
    }
  }
  together.reset();
  if (pressure > 0)
    pacer_.NotePeerPressure(static_cast<double>(pressure) / 1e6);
  if (urgency > 0) {
    rebuilds_.NotePeerUrgency(from.server, static_cast<double>(urgency) / 1e6);
  }
  if (!commits.empty()) Commit(from, std::move(commits));
  return deferred;
}

// Each acknowledgement may apply records or a round, and answer their requests.
// It is cumulative, so that of a later message may overtake it.
void PeerService::Commit(const ReplicaId& from, std::vector<PeerMessage> acks) {
  const auto shard_of = [this](const PeerMessage& ack) {
    return shards_.shards()[ack.shard];
  };
  const auto deliver = [this, from, shard_of](const PeerMessage& ack) {
    DeliverTo(*shard_of(ack), from, ack);
  };
  if (helpers_.are_many()) {
    return HandOver(helpers_, std::move(acks), shard_of, deliver);
  }
  const size_t count = acks.size();
  helpers_.Spread(count, [shard_of, deliver, acks = std::move(acks)](size_t i) {
    if (i + 1 < acks.size()) shard_of(acks[i + 1])->PrefetchFields();
    deliver(acks[i]);
  });
}

void PeerService::DeliverTo(Shard& shard, const ReplicaId& from,
                            PeerMessage message) {
  shard.PostToReplica([this, from, message = std::move(message)](
                          Replica& replica, absl::Duration now) mutable {
    const PeerVerdict verdict = replica.OnMessage(from, std::move(message), now,
                                                  Replica::Applying::kLater);
    if (verdict == PeerVerdict::kTaken) return;
    verdicts_[static_cast<size_t>(verdict)]->Add();
  });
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
