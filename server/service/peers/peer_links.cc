#include "server/service/peers/peer_links.h"

#include <algorithm>
#include <cstring>
#include <optional>
#include <span>
#include <utility>

#include "common/base/build.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/release.h"
#include "common/base/status.h"
#include "common/base/together.h"
#include "common/clock/clock.h"
#include "common/wire/layout.h"
#include "common/wire/reply.h"
#include "common/wire/request.h"
#include "server/service/peers/peer_outbox.h"

namespace paramo {
namespace {

constexpr char kMethod[] = "/paramo.v1.Data/Replicate";

// A message has no deadline, because giving up on a slow one would lose it. It
// fails with its stream, which ends if it is silent for the sum of these times.
constexpr absl::Duration kLinkProbeAfter = absl::Milliseconds(500);
constexpr absl::Duration kLinkProbeTimeout = absl::Milliseconds(1500);

// Every link that a request's shards use costs a wire message, so there are
// only as many as the threads at their ends need to keep up.
constexpr int kThreadsPerLink = 8;
// Servers and workers may share an address, and so a limit on connections. The
// default of 512 allows for 8 links.
constexpr size_t kAllowedConnectionsPerLink = 64;

// Fields of PeerRequest.
constexpr int kIdField = 1;
constexpr int kClusterField = 2;
constexpr int kFromServerField = 3;
constexpr int kFromIncarnationField = 5;
constexpr int kToIncarnationField = 6;
constexpr int kMessagesField = 7;
constexpr int kCheckpointField = 8;
// And of its Reply.
constexpr int kReplyMessagesField = 12;

// Tags, numbers and lengths of a PeerRequest.
constexpr size_t kHeadBytesMax = 64;

// Whatever a log holds can be sent to a replica.
static_assert(kLogPayloadBytesMax + kPeerMessageOverheadBytes + kHeadBytesMax <=
              kMessageBytesMax);

// Bytes [head, end), then those of `body`.
Message WithHead(const uint8_t* head, const uint8_t* end, const Rope& body) {
  const size_t size = static_cast<size_t>(end - head);
  Message message;
  message.push_back(Buffer(size));
  std::memcpy(message[0].data(), head, size);
  AppendRope(body, message);
  return message;
}

Message WritePeerRequest(const ServerIdentity& from, const ReplicaId& to,
                         uint64_t id, int field, const Rope& body) {
  uint8_t head[kHeadBytesMax];
  uint8_t* out = head;
  out = wire::PutFixed(out, kIdField, id);
  out = wire::PutFixed(out, kClusterField, from.cluster_id);
  out = wire::PutFixed(out, kFromServerField, from.server_id);
  out = wire::PutFixed(out, kFromIncarnationField, from.incarnation);
  out = wire::PutFixed(out, kToIncarnationField, to.incarnation);
  out = wire::PutVarint(out, wire::BytesTag(field));
  out = wire::PutVarint(out, body.size());
  return WithHead(head, out, body);
}

}  // namespace

// The links to one life of a server. The vectors are indexed by link.
struct PeerLinks::Remote {
  struct Link {
    bool pumping = false;  // a thread is sending batches
    // The ids of the newest request that needs a prompt response and of the
    // newest one that got it.
    uint64_t asked = 0;
    uint64_t answered = 0;
    uint64_t last_response = 0;  // its number among the responses of all links

    bool owes() const { return asked > answered; }
  };

  Remote(const ReplicaId& id, size_t count)
      : to(id), outbox(count), links(count) {}
  // This may run on one link's thread, which must not wait for another's.
  ~Remote() {
    for (auto& channel : channels) DataChannel::Abandon(std::move(channel));
  }

  uint64_t Ask(size_t link) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu) {
    return links[link].asked = channels[link]->NextId();
  }
  // `id` is 0 for a request that needs no prompt response.
  void NoteResponse(size_t link, uint64_t id) ABSL_LOCKS_EXCLUDED(mu) {
    MutexLock lock(mu);
    links[link].answered = std::max(links[link].answered, id);
    links[link].last_response = ++responses;
  }

  const ReplicaId to;
  std::vector<std::unique_ptr<DataChannel>> channels;  // fixed before any use

  Mutex mu;
  PeerOutbox outbox ABSL_GUARDED_BY(mu);
  std::vector<Link> links ABSL_GUARDED_BY(mu);
  uint64_t responses ABSL_GUARDED_BY(mu) = 0;
};

size_t PeerLinks::CountLinks(int threads, size_t connections_per_peer_max) {
  const size_t wanted = (threads + kThreadsPerLink - 1) / kThreadsPerLink;
  const size_t allowed = connections_per_peer_max / kAllowedConnectionsPerLink;
  return std::max<size_t>(1, std::min(wanted, allowed));
}

PeerLinks::PeerLinks(int threads, OnReply on_reply, tls::CredentialsPtr tls,
                     size_t links_per_peer)
    : links_per_peer_(links_per_peer),
      on_reply_(std::move(on_reply)),
      tls_(std::move(tls)),
      executor_(threads) {}

PeerLinks::~PeerLinks() { Stop(); }

void PeerLinks::Stop() {
  std::map<uint32_t, RemotePtr> remotes;
  {
    MutexLock lock(mu_);
    stopped_ = true;
    remotes = std::exchange(remotes_, {});
  }
  for (const auto& [server, remote] : remotes) {
    for (const auto& channel : remote->channels) channel->Close();
  }
}

void PeerLinks::SetIdentity(const ServerIdentity& identity) {
  MutexLock lock(mu_);
  identity_ = identity;
}

void PeerLinks::SetAddresses(const std::map<uint32_t, std::string>& addresses) {
  MutexLock lock(mu_);
  addresses_ = addresses;
}

// A server that came back, elsewhere or in another life, gets new links.
PeerLinks::RemotePtr PeerLinks::RemoteOf(const ReplicaId& to) {
  RemotePtr old;  // closed without mu_, which its answers take
  MutexLock lock(mu_);
  auto address = addresses_.find(to.server);
  if (stopped_ || address == addresses_.end()) return nullptr;
  RemotePtr& remote = remotes_[to.server];
  if (remote != nullptr && remote->to == to &&
      remote->channels.front()->address() == address->second) {
    return remote;
  }
  old = std::exchange(remote, std::make_shared<Remote>(to, links_per_peer_));
  for (size_t link = 0; link < links_per_peer_; ++link) {
    remote->channels.push_back(std::make_unique<DataChannel>(
        executor_, ChannelOptions(to, address->second)));
  }
  return remote;
}

DataChannel::Options PeerLinks::ChannelOptions(const ReplicaId& to,
                                               const std::string& address) {
  DataChannel::Options options;
  options.address = address;
  options.lane = "replication";
  options.method = kMethod;
  options.tls = tls_;
  options.hello = [identity = identity_] {
    wire::Hello hello;
    hello.cluster_id = identity.cluster_id;
    hello.cluster_incarnation = identity.cluster_incarnation;
    hello.server_id = identity.server_id;
    hello.server_incarnation = identity.incarnation;
    hello.build = kBuild;
    return wire::WriteHelloRequest(/*id=*/0, hello);
  };
  options.check_hello = [address](const Rope& rope) -> absl::Status {
    PARAMO_ASSIGN_OR_RETURN(const auto reply, wire::ParseReply(rope));
    if (!reply.hello.has_value()) return absl::OkStatus();
    return CheckRelease("the server at " + address, reply.hello->build);
  };
  options.probe = [identity = identity_, to](uint64_t id) {
    return WritePeerRequest(identity, to, id, kMessagesField,
                            EncodePeerMessages({}));
  };
  // The response may carry acknowledgements.
  options.on_probe_reply = [this, to](const Rope& reply) {
    on_reply_(to, reply);
  };
  options.probe_after = kLinkProbeAfter;
  options.probe_timeout = kLinkProbeTimeout;
  return options;
}

void PeerLinks::Send(const ReplicaId& to, PeerMessage message) {
  const RemotePtr remote = RemoteOf(to);
  if (remote == nullptr) return;
  std::optional<size_t> link;
  {
    MutexLock lock(remote->mu);
    link = remote->outbox.Add(std::move(message));
  }
  if (!link.has_value()) return;
  const auto pump = [this, remote, link] { Pump(remote, *link); };
  if (!Together::Leave(remote->channels[*link].get(), pump)) pump();
}

std::vector<PeerMessage> PeerLinks::AcksDuring(
    const ReplicaId& from, absl::FunctionRef<void()> deliver) {
  const RemotePtr remote = RemoteOf(from);
  if (remote == nullptr) {
    deliver();
    return {};
  }
  {
    MutexLock lock(remote->mu);
    remote->outbox.OpenReply();
  }
  deliver();
  std::vector<PeerMessage> acks;
  {
    MutexLock lock(remote->mu);
    acks = remote->outbox.CloseReply();
  }
  if (acks.size() <= kPeerMessagesMax) return acks;
  const Together together;
  for (size_t i = kPeerMessagesMax; i < acks.size(); ++i) Send(from, acks[i]);
  acks.resize(kPeerMessagesMax);
  return acks;
}

// One thread at a time sends, and also takes what others add meanwhile. Batches
// that overtook each other would make the peer ask for its records again.
void PeerLinks::Pump(const RemotePtr& remote, size_t link) {
  for (bool is_sender = false;; is_sender = true) {
    PeerQueue::Batch batch;
    uint64_t id = 0;
    size_t in_flight = 0;
    {
      MutexLock lock(remote->mu);
      bool& pumping = remote->links[link].pumping;
      if (pumping && !is_sender) return;
      batch = remote->outbox.queue(link).TakeDue();
      pumping = !batch.messages.empty();
      if (!pumping) return;
      id = remote->Ask(link);
      in_flight = remote->outbox.CountRecordBytesInFlight();
    }
    const absl::Duration sent_at = SteadyClock().Now();
    const size_t bytes = batch.record_bytes;
    auto done = [this, remote, link, id, in_flight, bytes,
                 sent_at](const absl::StatusOr<Rope>& reply) {
      if (absl::IsCancelled(reply.status())) return;
      if (reply.ok()) remote->NoteResponse(link, id);
      if (reply.ok() && on_round_trip_) {
        on_round_trip_(remote->to.server, SteadyClock().Now() - sent_at,
                       in_flight);
      }
      {
        MutexLock lock(remote->mu);
        remote->outbox.queue(link).OnAnswered(bytes);
        // What waited is repeated when the peer answers.
        if (!reply.ok()) remote->outbox.queue(link).Clear();
      }
      Pump(remote, link);
      if (reply.ok()) on_reply_(remote->to, *reply);
    };
    const Rope body = EncodePeerMessages(batch.messages);
    remote->channels[link]->Send(id,
                                 Encode(remote->to, id, kMessagesField, body),
                                 absl::InfiniteDuration(), std::move(done));
  }
}

void PeerLinks::Probe(const ReplicaId& to) {
  const RemotePtr remote = RemoteOf(to);
  if (remote == nullptr) return;
  for (size_t link = 0; link < links_per_peer_; ++link) {
    uint64_t id = 0;
    {
      MutexLock lock(remote->mu);
      if (link > 0 && !remote->links[link].owes()) continue;
      id = remote->Ask(link);
    }
    remote->channels[link]->Send(
        id, Encode(to, id, kMessagesField, EncodePeerMessages({})),
        absl::InfiniteDuration(),
        [this, remote, link, id](const absl::StatusOr<Rope>& reply) {
          if (!reply.ok()) return;
          remote->NoteResponse(link, id);
          on_reply_(remote->to, *reply);  // it may carry acknowledgements
        });
  }
}

// One silent link stops its shards, so the others must not hide it.
PeerLinks::Progress PeerLinks::ProgressOf(const ReplicaId& peer) const {
  MutexLock lock(mu_);
  const auto found = remotes_.find(peer.server);
  if (found == remotes_.end() || found->second->to != peer) return {};
  Remote& remote = *found->second;
  MutexLock remote_lock(remote.mu);
  Progress progress = {.responses = remote.responses};
  for (const Remote::Link& link : remote.links) {
    if (!link.owes()) continue;
    progress.owes = true;
    progress.responses = std::min(progress.responses, link.last_response);
  }
  return progress;
}

void PeerLinks::SendCheckpoint(const ReplicaId& to, ShardId shard,
                               std::string part, absl::Duration timeout,
                               std::function<void(absl::Status)> done) {
  const RemotePtr remote = RemoteOf(to);
  if (remote == nullptr) {
    return done(absl::UnavailableError("the server's address is not known"));
  }
  size_t link = 0;
  {
    MutexLock lock(remote->mu);
    link = remote->outbox.LinkOf(shard);
  }
  DataChannel& channel = *remote->channels[link];
  const uint64_t id = channel.NextId();
  channel.Send(
      id, Encode(to, id, kCheckpointField, Rope::FromString(std::move(part))),
      timeout, [remote, link, done](const absl::StatusOr<Rope>& bytes) {
        if (!bytes.ok()) return done(bytes.status());
        remote->NoteResponse(link, /*id=*/0);
        absl::StatusOr<wire::ReplyView> reply = wire::ParseReply(*bytes);
        if (!reply.ok()) return done(reply.status());
        done(absl::Status(static_cast<absl::StatusCode>(reply->code),
                          reply->message));
      });
}

Message PeerLinks::Encode(const ReplicaId& to, uint64_t id, int field,
                          const Rope& body) const {
  ServerIdentity me;
  {
    MutexLock lock(mu_);
    me = identity_;
  }
  return WritePeerRequest(me, to, id, field, body);
}

absl::StatusOr<PeerRequestView> ParsePeerRequest(const Rope& rope) {
  PeerRequestView view;
  wire::Cursor cursor(rope);
  auto take = [&cursor](int field, auto& value) {
    uint64_t tag;
    using Int = std::remove_reference_t<decltype(value)>;
    return cursor.TakeVarint(tag) && tag == wire::FixedTag<Int>(field) &&
           cursor.Take(sizeof(value), &value);
  };
  wire::ByteRange body;
  if (!take(kIdField, view.id) || !take(kClusterField, view.cluster) ||
      !take(kFromServerField, view.from.server) ||
      !take(kFromIncarnationField, view.from.incarnation) ||
      !take(kToIncarnationField, view.to_incarnation) || cursor.Peek() < 0) {
    return absl::InvalidArgumentError("not a PeerRequest of this version");
  }
  const bool checkpoint =
      cursor.Peek() == static_cast<int>(wire::BytesTag(kCheckpointField));
  if (!wire::TakeBlock(cursor, checkpoint ? kCheckpointField : kMessagesField,
                       body) ||
      cursor.left() != 0) {
    return absl::InvalidArgumentError("not a PeerRequest of this version");
  }
  if (checkpoint) {
    view.checkpoint.resize(body.size);
    rope.Copy(body.offset, body.size, view.checkpoint.data());
    return view;
  }
  PARAMO_ASSIGN_OR_RETURN(view.messages,
                          DecodePeerMessages(rope, {}, body.offset));
  return view;
}

Message WritePeerReply(uint64_t id, std::span<const PeerMessage> messages) {
  const Rope body = messages.empty() ? Rope() : EncodePeerMessages(messages);
  uint8_t head[kHeadBytesMax];
  uint8_t* out = wire::PutFixed(head, kIdField, id);
  if (!messages.empty()) {
    out = wire::PutVarint(out, wire::BytesTag(kReplyMessagesField));
    out = wire::PutVarint(out, body.size());
  }
  return WithHead(head, out, body);
}

absl::StatusOr<std::vector<PeerMessage>> ParsePeerReply(const Rope& rope) {
  wire::Cursor cursor(rope);
  uint64_t tag;
  uint64_t id;
  wire::ByteRange body;
  if (!cursor.TakeVarint(tag) || tag != wire::FixedTag<uint64_t>(kIdField) ||
      !cursor.Take(sizeof(id), &id)) {
    return absl::InvalidArgumentError("not the Reply to a PeerRequest");
  }
  if (cursor.left() == 0) return std::vector<PeerMessage>();
  if (!wire::TakeBlock(cursor, kReplyMessagesField, body) ||
      cursor.left() != 0) {
    return absl::InvalidArgumentError("not the Reply to a PeerRequest");
  }
  return DecodePeerMessages(rope, {}, body.offset);
}

}  // namespace paramo
