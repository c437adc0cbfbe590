#include "server/service/peers/peer_links.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "common/base/build.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/base/together.h"
#include "common/wire/layout.h"
#include "common/wire/reply.h"
#include "common/wire/request.h"

namespace paramo {
namespace {

constexpr char kMethod[] = "/paramo.v1.Data/Replicate";

// Wire messages on the way to one server: one being written, one being read.
constexpr int kInFlightMax = 4;
// What is less than this waits for the answer to what is under way (as Nagle's
// rule has it): a message costs some 50 us of both ends whatever is in it.
// 64 KiB: 15 us of copying.
constexpr size_t kSmallBytes = 64 << 10;

// Of records in a wire message, if it is more than one. What comes behind waits
// for kInFlightMax of them: 8 MiB, some 10 ms.
constexpr size_t kRecordBytesMax = size_t{2} << 20;

// An answer says that the message was taken, not that it was stored.
constexpr absl::Duration kSendTimeout = absl::Seconds(2);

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

size_t BytesOf(const PeerMessage& message) {
  size_t bytes = 128;
  for (const SentRecord& sent : message.records) bytes += sent.record.bytes();
  return bytes;
}

// Bytes [head, end), then those of `body`.
Message WithHead(const uint8_t* head, const uint8_t* end, const Rope& body) {
  const size_t size = static_cast<size_t>(end - head);
  Message message;
  message.push_back(Buffer(size));
  std::memcpy(message[0].data(), head, size);
  AppendRope(body, message);
  return message;
}

// Merges `message` into its shard's last one, so that the peer acknowledges
// once. A few messages of other threads' shards may lie between the two.
bool MergeIntoQueue(std::vector<PeerMessage>& queue, PeerMessage& message) {
  for (size_t back = 1; back <= std::min<size_t>(queue.size(), 4); ++back) {
    PeerMessage& queued = queue[queue.size() - back];
    if (queued.shard == message.shard) return MergeAppends(queued, message);
  }
  return false;
}

}  // namespace

PeerLinks::PeerLinks(int threads, OnReply on_reply, tls::CredentialsPtr tls)
    : on_reply_(std::move(on_reply)),
      tls_(std::move(tls)),
      executor_(threads) {}

PeerLinks::~PeerLinks() { Stop(); }

void PeerLinks::Stop() {
  std::map<uint32_t, std::shared_ptr<Link>> links;
  {
    MutexLock lock(mu_);
    stopped_ = true;
    links = std::exchange(links_, {});
  }
  for (auto& [server, link] : links) link->channel->Close();
}

void PeerLinks::SetIdentity(const ServerIdentity& identity) {
  MutexLock lock(mu_);
  identity_ = identity;
}

void PeerLinks::SetAddresses(const std::map<uint32_t, std::string>& addresses) {
  MutexLock lock(mu_);
  addresses_ = addresses;
}

// A server that came back, elsewhere or in another life, gets a new link.
std::shared_ptr<PeerLinks::Link> PeerLinks::LinkTo(const ReplicaId& to) {
  std::shared_ptr<Link> old;  // closed without mu_, which its answers take
  MutexLock lock(mu_);
  auto address = addresses_.find(to.server);
  if (stopped_ || address == addresses_.end()) return nullptr;
  std::shared_ptr<Link>& link = links_[to.server];
  if (link != nullptr && link->to == to &&
      link->channel->address() == address->second) {
    return link;
  }
  old = std::move(link);
  link = std::make_shared<Link>();
  link->to = to;
  DataChannel::Options options;
  options.address = address->second;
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
  options.check_hello = [](const Rope& rope) {
    return wire::ParseReply(rope).status();
  };
  link->channel = std::make_unique<DataChannel>(executor_, std::move(options));
  return link;
}

void PeerLinks::Send(const ReplicaId& to, PeerMessage message) {
  std::shared_ptr<Link> link = LinkTo(to);
  if (link == nullptr) return;
  {
    MutexLock lock(link->mu);
    const size_t bytes = BytesOf(message);
    const bool is_ack = message.kind == PeerMessage::Kind::kAck;
    // Every shard has a window of its own; all of them together have this one.
    if (!is_ack && link->queue_bytes + bytes > kClientQueueBytesMax) return;
    if (!is_ack && MergeIntoQueue(link->queue, message)) {
      link->queue_bytes += bytes - BytesOf(PeerMessage());
    } else {
      link->queue_bytes += bytes;
      (is_ack ? link->acks : link->queue).push_back(std::move(message));
    }
    if (is_ack && link->replying > 0) return;
  }
  if (!Together::Leave(link.get(), [this, link] { Pump(link); })) Pump(link);
}

std::vector<PeerMessage> PeerLinks::AcksDuring(
    const ReplicaId& from, absl::FunctionRef<void()> deliver) {
  const std::shared_ptr<Link> link = LinkTo(from);
  if (link == nullptr) {
    deliver();
    return {};
  }
  {
    MutexLock lock(link->mu);
    ++link->replying;
  }
  deliver();
  std::vector<PeerMessage> acks;
  bool more;
  {
    MutexLock lock(link->mu);
    --link->replying;
    Take(*link, link->acks, acks);
    more = !link->acks.empty();
  }
  if (more) Pump(link);
  return acks;
}

// Moves messages from one of the link's queues to those of a wire message, as
// many as fit.
void PeerLinks::Take(Link& link, std::vector<PeerMessage>& queue,
                     std::vector<PeerMessage>& messages) {
  size_t bytes = 0;
  for (const PeerMessage& message : messages) bytes += BytesOf(message);
  const size_t bytes_before = bytes;
  size_t count = 0;
  while (count < queue.size() && messages.size() + count < kPeerMessagesMax) {
    const size_t more = BytesOf(queue[count]);
    if (messages.size() + count > 0 && bytes + more > kRecordBytesMax) break;
    bytes += more;
    ++count;
  }
  const auto end = queue.begin() + static_cast<ptrdiff_t>(count);
  messages.insert(messages.end(), std::make_move_iterator(queue.begin()),
                  std::make_move_iterator(end));
  queue.erase(queue.begin(), end);
  link.queue_bytes -= bytes - bytes_before;
}

void PeerLinks::Pump(const std::shared_ptr<Link>& link) {
  std::vector<PeerMessage> messages;
  {
    MutexLock lock(link->mu);
    const bool small = link->queue_bytes < kSmallBytes;
    const bool idle = link->acks.empty() && link->queue.empty();
    if (idle || link->in_flight >= (small ? 1 : kInFlightMax)) return;
    Take(*link, link->acks, messages);
    Take(*link, link->queue, messages);
    ++link->in_flight;
  }
  const uint64_t id = link->channel->NextId();
  link->channel->Send(
      id, Encode(*link, id, kMessagesField, EncodePeerMessages(messages)),
      kSendTimeout, [this, link](const absl::StatusOr<Rope>& reply) {
        if (absl::IsCancelled(reply.status())) return;
        {
          MutexLock lock(link->mu);
          --link->in_flight;
          // What waited is repeated when the peer answers.
          if (!reply.ok()) {
            link->acks.clear();
            link->queue.clear();
            link->queue_bytes = 0;
          }
        }
        Pump(link);
        if (reply.ok()) on_reply_(link->to, *reply);
      });
}

void PeerLinks::SendCheckpoint(const ReplicaId& to, std::string part,
                               absl::Duration timeout,
                               std::function<void(absl::Status)> done) {
  std::shared_ptr<Link> link = LinkTo(to);
  if (link == nullptr) {
    return done(absl::UnavailableError("the server's address is not known"));
  }
  const uint64_t id = link->channel->NextId();
  link->channel->Send(
      id,
      Encode(*link, id, kCheckpointField, Rope::FromString(std::move(part))),
      timeout, [done](const absl::StatusOr<Rope>& bytes) {
        if (!bytes.ok()) return done(bytes.status());
        absl::StatusOr<wire::ReplyView> reply = wire::ParseReply(*bytes);
        if (!reply.ok()) return done(reply.status());
        done(absl::Status(static_cast<absl::StatusCode>(reply->code),
                          reply->message));
      });
}

Message PeerLinks::Encode(const Link& link, uint64_t id, int field,
                          const Rope& body) const {
  ServerIdentity me;
  {
    MutexLock lock(mu_);
    me = identity_;
  }
  uint8_t head[kHeadBytesMax];
  uint8_t* out = head;
  out = wire::PutFixed(out, kIdField, id);
  out = wire::PutFixed(out, kClusterField, me.cluster_id);
  out = wire::PutFixed(out, kFromServerField, me.server_id);
  out = wire::PutFixed(out, kFromIncarnationField, me.incarnation);
  out = wire::PutFixed(out, kToIncarnationField, link.to.incarnation);
  out = wire::PutVarint(out, wire::BytesTag(field));
  out = wire::PutVarint(out, body.size());
  return WithHead(head, out, body);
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

Message WritePeerReply(uint64_t id, absl::Span<const PeerMessage> messages) {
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
