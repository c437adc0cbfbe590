// A primary's way from append to commit.
#include <algorithm>
#include <utility>

#include "common/base/check.h"
#include "common/base/fault_point.h"
#include "server/replication/replica.h"

namespace paramo {
namespace {

// Finding a record in the log costs as much as reading 256 KiB of it, which
// holds 4 KiB of one shard in 64.
constexpr size_t kLogReadBytesMin = size_t{16} << 10;

}  // namespace

Lsn Replica::Append(RecordKind kind, Rope payload, Durability level,
                    absl::Duration now, size_t unlogged) {
  PARAMO_CHECK(serving_ != Serving::kNothing);
  const Lsn lsn = last() + 1;
  // Who is not in sync may need it from the log.
  const bool all_have_it =
      std::all_of(peers_.begin(), peers_.end(),
                  [](const auto& peer) { return peer.second.member; });
  AppendRecord(kind, std::move(payload), level, now,
               all_have_it ? unlogged : 0);
  return lsn;
}

void Replica::AppendRecord(RecordKind kind, Rope payload, Durability level,
                           absl::Duration now, size_t unlogged) {
  Record record;
  record.header.kind = static_cast<uint16_t>(kind);
  record.header.shard = options_.shard;
  record.header.epoch = config_.epoch;
  record.header.lsn = last() + 1;
  record.header.history = history_;
  record.header.previous_crc = tail_.last().crc;
  record.header.unlogged = static_cast<uint32_t>(unlogged);
  SealRecord(record.header, payload.pieces(), payload.crc32c());
  record.payload = std::move(payload);
  for (auto& [id, peer] : peers_) peer.Earn(record.bytes());
  AppendToLog(std::move(record), level);
  if (kind == RecordKind::kPush) FaultPoint("server.push.logged");
  for (auto& [id, peer] : peers_) Pump(peer, now);
  AdvanceCommit();
}

void Replica::AdvanceCommit() {
  if (!leads()) return;
  const SeededBugs& bugs = options_.bugs;
  Lsn commit = stored_;
  for (const auto& [id, peer] : peers_) {
    if (!peer.member && !peer.required) {
      if (SetsPace(peer)) commit = std::min(commit, peer.commit_limit);
      continue;
    }
    if (bugs.commit_alone) continue;
    if (bugs.commit_without_joiner && !peer.member) continue;
    if (bugs.takeover_alone && role_ == Role::kTakingOver) continue;
    if (bugs.shrink_early && peer.leaving) continue;
    commit = std::min(commit, peer.have);
  }
  CommitTo(commit);
}

// Whether a peer that has all before it comes to our state by it.
bool Replica::IsSendable(const Record& record) const {
  return record.header.history == history_ && record.whole() &&
         record.kind() != RecordKind::kLoss;
}

void Replica::Pump(Peer& peer, absl::Duration now) {
  // It may have acknowledged what was asked of the log: the answer, which may
  // be behind others at the disk, is not worth a wait.
  if (peer.source == Peer::Source::kLog && tail_.Holds(peer.next)) {
    peer.source = Peer::Source::kMemory;
  }
  while (peer.source == Peer::Source::kMemory && peer.next <= last() &&
         peer.in_flight_bytes < peer.window_bytes) {
    const size_t bytes_max = std::min(NextBatchBytes(peer), peer.window_bytes);
    if (bytes_max == 0) return;
    if (!tail_.Holds(peer.next)) {
      peer.source = Peer::Source::kLog;
      effects_.ReadLog(peer.id, peer.next, bytes_max);
      return;
    }
    if (!IsSendable(tail_.at(peer.next).record)) return SendState(peer);
    std::vector<SentRecord> records;
    size_t bytes = 0;
    for (Lsn lsn = peer.next; lsn <= last() && records.size() < kPeerRecordsMax;
         ++lsn) {
      const SentRecord& sent = tail_.at(lsn);
      bytes += sent.record.bytes();
      if (!records.empty() && (bytes > bytes_max || !IsSendable(sent.record))) {
        break;
      }
      records.push_back(sent);
    }
    SendRecords(peer, std::move(records), now);
  }
}

// Rule 3.15. Returns 0 if the peer must wait for bandwidth.
size_t Replica::NextBatchBytes(Peer& peer) {
  peer.throttled = false;
  if (!peer.learns()) return kPeerAppendBytes;
  size_t least = kLogReadBytesMin;
  size_t wanted = kPeerAppendBytes;
  if (tail_.Holds(peer.next)) {
    least = wanted = tail_.at(peer.next).record.bytes();
    const Lsn end = std::min(last() + 1, peer.next + kPeerRecordsMax);
    for (Lsn lsn = peer.next + 1; lsn < end; ++lsn) {
      const size_t more = wanted + tail_.at(lsn).record.bytes();
      if (more > kPeerAppendBytes) break;
      wanted = more;
    }
  }
  const auto lacking = [&](size_t bytes) {
    return static_cast<size_t>(
        std::max<int64_t>(static_cast<int64_t>(bytes) - peer.credit, 0));
  };
  if (lacking(wanted) > 0) {
    peer.credit += static_cast<int64_t>(
        effects_.GrantToLearner(peer.id, lacking(least), lacking(wanted)));
  }
  peer.throttled = lacking(wanted) > 0;
  return lacking(least) > 0 ? 0 : wanted - lacking(wanted);
}

void Replica::SendRecords(Peer& peer, std::vector<SentRecord> records,
                          absl::Duration now) {
  if (peer.was_told_end) peer.BeginAttempt();
  PeerMessage message = MessageFor(PeerMessage::Kind::kAppend);
  message.set_attempt(peer.attempt);
  message.position = peer.next - 1;
  message.position_crc = records.front().record.header.previous_crc;
  size_t bytes = 0;
  size_t resent_bytes = 0;
  for (const SentRecord& sent : records) {
    bytes += sent.record.bytes();
    if (sent.record.lsn() <= peer.sent_up_to) resent_bytes = bytes;
  }
  if (resent_bytes > 0) effects_.CountResent(resent_bytes);
  if (peer.learns()) effects_.CountCopied(bytes);
  peer.next += records.size();
  peer.sent_up_to = std::max(peer.sent_up_to, peer.next - 1);
  peer.sent_crc = records.back().record.header.crc32c;
  peer.in_flight.push_back({peer.next - 1, bytes});
  peer.in_flight_bytes += bytes;
  if (peer.learns()) peer.credit -= static_cast<int64_t>(bytes);
  // A read of the log returns a whole record, whatever size was granted.
  if (peer.learns() && peer.credit < 0) {
    const auto debt = static_cast<size_t>(-peer.credit);
    peer.credit +=
        static_cast<int64_t>(effects_.GrantToLearner(peer.id, debt, debt));
  }
  peer.told_commit = committed_;
  peer.sent_at = now;
  message.records = std::move(records);
  effects_.Send(peer.id, std::move(message));
}

void Replica::SendHeartbeat(Peer& peer, std::optional<uint64_t> sum,
                            absl::Duration now) {
  PeerMessage message = MessageFor(PeerMessage::Kind::kAppend);
  message.set_attempt(peer.attempt);
  // A peer far behind is told of the end: it answers where it stands.
  const std::optional<uint32_t> crc =
      peer.sent_crc ? peer.sent_crc : tail_.CrcOf(peer.next - 1);
  message.position = crc ? peer.next - 1 : last();
  message.position_crc = crc.value_or(tail_.last().crc);
  if (!crc) peer.was_told_end = true;
  if (sum) {
    message.flags |= PeerMessage::kWithSum;
    message.sum_lsn = applied_;
    message.sum = *sum;
  }
  peer.owes = true;
  peer.told_commit = committed_;
  peer.sent_at = now;
  effects_.Send(peer.id, std::move(message));
}

PeerMessage Replica::MessageFor(PeerMessage::Kind kind) const {
  PeerMessage message;
  message.kind = kind;
  message.shard = options_.shard;
  message.history = history_;
  message.epoch = config_.epoch;
  message.term = config_.term;
  message.committed = committed_;
  return message;
}

}  // namespace paramo
