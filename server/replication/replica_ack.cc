// A primary hears of its followers, and helps those who are behind.
#include <algorithm>
#include <utility>

#include "server/replication/replica.h"

namespace paramo {
namespace {

// A follower without room rejects the same records again, so the pause before
// they are resent doubles, up to kPeerResendMs.
constexpr absl::Duration kResendPauseMin = absl::Milliseconds(10);
// A follower that returns no attempt number repeats its request for every
// message behind a lost one, for as long as the link delays them.
constexpr absl::Duration kUnnumberedPauseMax = absl::Milliseconds(1600);
// The window after a loss. It always has room for one record.
constexpr size_t kResendWindowBytes = size_t{64} << 10;
// Acknowledgements from before a checkpoint arrive for so long at most.
constexpr absl::Duration kSeedPause = absl::Milliseconds(200);

}  // namespace

Peer* Replica::FindPeer(const ReplicaId& id) {
  auto it = peers_.find(id);
  return it == peers_.end() ? nullptr : &it->second;
}

PeerVerdict Replica::OnAck(const ReplicaId& from, const PeerMessage& message,
                           absl::Duration now) {
  if (!leads()) return PeerVerdict::kOtherTerm;
  if (message.has(PeerMessage::kRefused)) {
    OnRefused(message);
    return PeerVerdict::kTaken;
  }
  Peer* peer = FindPeer(from);
  // Another term's acknowledgement is about another log.
  if (!peer || message.term != config_.term) return PeerVerdict::kOtherTerm;
  if (message.position > last()) return PeerVerdict::kMalformed;
  // Rule 3.17. The follower may have deleted its copy between two epochs, under
  // a configuration that this replica has skipped.
  if (!options_.bugs.keep_old_acks) {
    if (message.epoch < peer->epoch) return PeerVerdict::kTaken;
    if (message.epoch > peer->epoch) {
      peer->have = std::min(peer->have, message.position);
    }
  }
  peer->epoch = message.epoch;
  peer->silence = absl::ZeroDuration();
  peer->ready = message.has(PeerMessage::kReady);
  peer->owes = false;
  peer->known_commit = message.committed;
  if (message.position > peer->have) {
    // One commit for every two records acknowledged, so that the gap closes.
    peer->commit_limit = std::max(
        message.position, committed_ + message.position / 2 - peer->have / 2);
    peer->Acknowledge(message.position);
    peer->stall = peer->queued = absl::ZeroDuration();
    if (options_.signs != nullptr) options_.signs->NoteStored(from.server, now);
    if (peer->next <= peer->have) peer->SendFrom(peer->have + 1);
  }
  // Rule 3.18: a learner may have restarted on an older disk. If the message is
  // only late, some records are sent twice.
  if (message.has(PeerMessage::kRewind) && message.last < peer->have &&
      message.attempt() == peer->attempt && !peer->member && !peer->asked) {
    peer->have = message.position;
    peer->required = false;
  }
  if (message.has(PeerMessage::kRewind)) Rewind(*peer, message, now);
  if (message.has(PeerMessage::kLeaving)) peer->leaving = true;
  TryJoin(*peer);
  Pump(*peer, now);
  AdvanceCommit();
  Trim();
  return PeerVerdict::kTaken;
}

// Epochs only grow, so the term of this primary is over for good. What comes
// after it, the coordinator says.
void Replica::OnRefused(const PeerMessage& message) {
  if (message.epoch <= config_.epoch || options_.bugs.no_epoch_check) return;
  role_ = Role::kFenced;
  SetServing(Serving::kNothing);
  peers_.clear();
}

// Rule 3.16. Only this request makes a primary send records again. A link keeps
// its messages in order, so any later message reveals a loss to the follower,
// and a heartbeat follows the last record.
void Replica::Rewind(Peer& peer, const PeerMessage& message,
                     absl::Duration now) {
  if (peer.source == Peer::Source::kCheckpoint) return;
  const bool is_numbered = message.attempt() != 0;
  const bool is_outdated = is_numbered ? message.attempt() != peer.attempt
                                       : message.last < peer.have;
  if (is_outdated) return;
  const std::optional<uint32_t> crc = tail_.CrcOf(message.last);
  const bool same = crc && *crc == message.last_crc;
  Lsn start = (same ? message.last : std::min(message.committed, last())) + 1;
  // Whoever is in sync has everything that is committed.
  if (peer.member) start = std::max(start, committed_ + 1);
  start = std::max(start, peer.have + 1);
  if (start == peer.next) return;
  const bool repeats = start == peer.resend_from;
  if (repeats && now - peer.rewound_at < peer.resend_pause) return;
  if (start < peer.resend_from && now - peer.seeded_at < kSeedPause) return;
  if (start < peer.resend_from) {
    peer.sent_up_to = 0;  // the follower is further behind than was assumed
  } else if (peer.in_flight_bytes > kResendWindowBytes) {
    peer.window_bytes = kResendWindowBytes;
  }
  const absl::Duration pause_max =
      is_numbered ? absl::Milliseconds(kPeerResendMs) : kUnnumberedPauseMax;
  peer.resend_pause =
      repeats ? std::clamp(2 * peer.resend_pause, kResendPauseMin, pause_max)
              : kResendPauseMin;
  peer.rewound_at = now;
  peer.resend_from = start;
  peer.SendFrom(start);
}

void Replica::OnLogRead(const ReplicaId& id, std::vector<Record> records,
                        absl::Duration now) {
  Peer* peer = FindPeer(id);
  if (!peer || peer->source != Peer::Source::kLog) return;
  peer->source = Peer::Source::kMemory;
  if (!records.empty() && records.front().header.history != history_) {
    return SendState(*peer);
  }
  // The peer may have moved, and the answer may be to a question of an older
  // term; committed records are the same in all.
  std::vector<SentRecord> sent;
  for (Record& record : records) {
    if (sent.size() == kPeerRecordsMax) break;  // the rest is read again
    if (record.lsn() != peer->next + sent.size()) break;
    if (record.lsn() > committed_) break;
    sent.push_back({std::move(record), Durability::kSynced});
  }
  if (!sent.empty()) SendRecords(*peer, std::move(sent), now);
  Pump(*peer, now);
}

// Records of an earlier history are no peer's, nor are those that this replica
// had to go without; what they led to is, once the term has begun.
void Replica::SendState(Peer& peer) {
  if (role_ != Role::kPrimary) return;
  peer.source = Peer::Source::kCheckpoint;
  effects_.SendCheckpoint(peer.id);
}

void Replica::OnLogCut(const ReplicaId& id, absl::Duration /*now*/) {
  Peer* peer = FindPeer(id);
  if (!peer || peer->source != Peer::Source::kLog) return;
  peer->source = Peer::Source::kCheckpoint;
  effects_.SendCheckpoint(id);
}

void Replica::OnCheckpointSent(const ReplicaId& learner, Lsn lsn,
                               absl::Duration now) {
  Peer* peer = FindPeer(learner);
  if (!peer || peer->source != Peer::Source::kCheckpoint) return;
  peer->source = Peer::Source::kMemory;
  peer->seeded_at = now;
  peer->copied = true;
  peer->stall = peer->queued = peer->chase = absl::ZeroDuration();
  peer->resend_from = lsn + 1;
  peer->sent_up_to = 0;
  peer->SendFrom(lsn + 1);
  Pump(*peer, now);
}

void Replica::OnCheckpointFailed(const ReplicaId& learner,
                                 absl::Duration /*now*/) {
  Peer* peer = FindPeer(learner);
  if (!peer || peer->source != Peer::Source::kCheckpoint) return;
  // The next heartbeat's answer says where it stands.
  peer->source = Peer::Source::kMemory;
  peer->SendFrom(last() + 1);
}

}  // namespace paramo
