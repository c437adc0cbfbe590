// The receiving end of replication: what other servers' replicas say to ours,
// and how much of it was refused.
#pragma once

#include <array>
#include <atomic>
#include <memory>
#include <vector>

#include "common/base/mutex.h"
#include "common/metrics/metrics.h"
#include "common/transport/server/incoming_call.h"
#include "server/replication/replica.h"
#include "server/service/peers/peer_links.h"
#include "server/service/requests/data_service.h"
#include "server/service/requests/push_pacer.h"

namespace paramo {

class Helpers;
class RebuildLimiter;
class ReplicaIo;
class ShardHost;

// Owned by the server. Threads: any.
class PeerService {
 public:
  // All outlive it.
  PeerService(ShardHost& shards, PeerLinks& links, PushPacer& pacer,
              RebuildLimiter& rebuilds, Helpers& helpers,
              MetricsRegistry& metrics);

  // Before this nobody is heard. `io` outlives the transport.
  void Start(const ServerIdentity& self, ReplicaIo& io);

  // A message of a Replicate stream behind its Hello. The stream of a peer
  // that is of another cluster, or that cannot be read, ends; what is for
  // another life of this server, or not for a replica here, is counted and
  // dropped: what matters is repeated. Never blocks.
  void Handle(std::unique_ptr<IncomingCall> call);

  // The reply of `from` to messages of ours. Never blocks.
  void HandleReply(const ReplicaId& from, const Rope& reply);

  // Messages of this cluster so far.
  uint64_t progress() const {
    return progress_.load(std::memory_order_relaxed);
  }

 private:
  // Returns the shards that may have deferred applying records.
  std::vector<Shard*> Deliver(const ReplicaId& from,
                              std::vector<PeerMessage> messages);
  void DeliverTo(Shard& shard, const ReplicaId& from, PeerMessage message);
  void Commit(const ReplicaId& from, std::vector<PeerMessage> acks);
  void ApplyDeferred(std::vector<Shard*> shards);
  void CountUnread(const absl::Status& status);
  void TakeCheckpoint(std::unique_ptr<IncomingCall> call,
                      PeerRequestView request);

  ShardHost& shards_;
  PeerLinks& links_;
  PushPacer& pacer_;
  RebuildLimiter& rebuilds_;
  Helpers& helpers_;
  Counter& malformed_;
  Counter& damaged_;
  Counter& other_cluster_;
  Counter& other_incarnation_;
  Counter& no_such_shard_;
  std::array<Counter*, kPeerVerdictCount> verdicts_;

  std::atomic<uint64_t> progress_{0};  // relaxed: a number on its own

  Mutex mu_;
  ServerIdentity self_ ABSL_GUARDED_BY(mu_);
  ReplicaIo* io_ ABSL_GUARDED_BY(mu_) = nullptr;
};

}  // namespace paramo
