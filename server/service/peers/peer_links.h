// This server's streams to the other servers, for replication. A link is one
// stream with its own connection, and a large server has several to each peer.
// The messages of a link's shards go together, several wire messages at a time.
// What a replica there answers at once comes back with the reply.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "absl/functional/function_ref.h"
#include "common/base/mutex.h"
#include "common/transport/client/data_client.h"
#include "server/replication/message.h"
#include "server/service/requests/data_service.h"

namespace paramo {

struct ClusterView;

// Owned by the server; stopped before the shards go. Threads: any. Nothing is
// kept for a server that cannot be reached: replicas repeat what matters.
class PeerLinks {
 public:
  // Takes the reply to messages for `from`. Must not block.
  using OnReply = std::function<void(const ReplicaId& from, const Rope& reply)>;

  // The links to each peer for a server with these settings.
  static size_t CountLinks(int threads, size_t connections_per_peer_max);

  // A link connects when a shard first uses it.
  PeerLinks(int threads, OnReply on_reply, tls::CredentialsPtr tls = nullptr,
            size_t links_per_peer = 1);
  ~PeerLinks();
  PeerLinks(const PeerLinks&) = delete;
  PeerLinks& operator=(const PeerLinks&) = delete;

  // Takes the time until `server` answered a message, and the bytes that had to
  // arrive there first. Must not block.
  using OnRoundTrip =
      std::function<void(uint32_t server, absl::Duration time, size_t bytes)>;
  // Must be called before the first Send, if at all.
  void SetOnRoundTrip(OnRoundTrip callback) {
    on_round_trip_ = std::move(callback);
  }

  void SetIdentity(const ServerIdentity& identity);
  // Where the servers are, by id.
  void SetAddresses(const std::map<uint32_t, std::string>& addresses);
  // Lengthens the timeouts of all links; see FailureSlack.
  void SetSlack(absl::Duration slack) { executor_.SetSlack(slack); }

  // Within a Together scope (common/base/together.h) what goes on one link
  // makes one message.
  void Send(const ReplicaId& to, PeerMessage message);

  // Runs `deliver`, which gives replicas here what `from` has sent, and returns
  // their acknowledgements, for the reply: a message less for each.
  std::vector<PeerMessage> AcksDuring(const ReplicaId& from,
                                      absl::FunctionRef<void()> deliver);

  // Sends a CheckpointPart; `done` is called once, when it is stored there or
  // when it is not.
  void SendCheckpoint(const ReplicaId& to, ShardId shard, std::string part,
                      absl::Duration timeout,
                      std::function<void(absl::Status)> done);

  // Sends requests without messages, to see whether the links work.
  void Probe(const ReplicaId& to);

  struct Progress {
    bool owes = false;  // the newest request of a link has had no response
    // Stays the same while one such link gets no response to any request.
    uint64_t responses = 0;
  };
  Progress ProgressOf(const ReplicaId& peer) const;

  // Ends every stream; nothing is sent any more.
  void Stop();

 private:
  struct Remote;
  using RemotePtr = std::shared_ptr<Remote>;  // shared with answers under way

  RemotePtr RemoteOf(const ReplicaId& to);
  DataChannel::Options ChannelOptions(const ReplicaId& to,
                                      const std::string& address)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Pump(const RemotePtr& remote, size_t link);
  // A PeerRequest whose field `field` is `body`.
  Message Encode(const ReplicaId& to, uint64_t id, int field,
                 const Rope& body) const;

  const size_t links_per_peer_;
  const OnReply on_reply_;
  OnRoundTrip on_round_trip_;  // may be null
  const tls::CredentialsPtr tls_;
  ClientExecutor executor_;

  mutable Mutex mu_;
  ServerIdentity identity_ ABSL_GUARDED_BY(mu_);
  std::map<uint32_t, std::string> addresses_ ABSL_GUARDED_BY(mu_);
  std::map<uint32_t, RemotePtr> remotes_ ABSL_GUARDED_BY(mu_);
  bool stopped_ ABSL_GUARDED_BY(mu_) = false;
};

// What a peer sent: who, to whom, and its messages.
struct PeerRequestView {
  uint64_t id = 0;
  uint64_t cluster = 0;
  ReplicaId from;
  uint64_t to_incarnation = 0;
  std::vector<PeerMessage> messages;
  std::string checkpoint;  // a CheckpointPart; empty: messages
};

// Errors: INVALID_ARGUMENT  not a canonical PeerRequest
//         DATA_LOSS         damaged on the way
absl::StatusOr<PeerRequestView> ParsePeerRequest(const Rope& rope);

// The reply to a PeerRequest with messages, and what came back with it. Errors
// as above.
Message WritePeerReply(uint64_t id, std::span<const PeerMessage> messages);
absl::StatusOr<std::vector<PeerMessage>> ParsePeerReply(const Rope& rope);

}  // namespace paramo
