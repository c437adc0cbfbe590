// A primary's peers: who is needed, who joins, who is dropped; and what is
// repeated by the clock.
#include <algorithm>

#include "absl/strings/str_cat.h"

#include "common/clock/failure_slack.h"
#include "server/replication/replica.h"

namespace paramo {
namespace {

// A process that was paused for longer did not listen for longer.
constexpr absl::Duration kAwakeMax = absl::Milliseconds(60);

// How many times as long as others a shard waits for a server that is busy,
// at the default timeouts. Longer timeouts get the same extra time.
constexpr int kBusyFactor = 10;

// A learner that has not caught up by itself in this time slows its primary.
constexpr absl::Duration kPaceAfter = absl::Seconds(1);
// The longest that commits wait for such a learner's next acknowledgement.
constexpr absl::Duration kPaceWaitMax = absl::Seconds(1);
// A learner that responds but takes no record for this long is stuck.
constexpr absl::Duration kStuckAfter = absl::Seconds(2);
// The log is not kept for a learner that makes no progress for this long.
constexpr absl::Duration kCopyPatience = absl::Seconds(10);

}  // namespace

void Replica::UpdatePeers() {
  std::map<ReplicaId, Peer> peers;
  const auto keep = [&](const ReplicaId& id, bool member) {
    if (id == options_.self) return;
    Peer& peer = peers[id];
    auto known = peers_.find(id);
    if (known != peers_.end()) {
      peer = std::move(known->second);
    } else {
      // As if it had everything; its answer corrects that.
      peer.id = id;
      peer.resend_from = peer.next = last() + 1;
    }
    // A newer epoch: what was asked for has happened or never will.
    peer.member = member;
    peer.required = peer.asked = peer.leaving = false;
  };
  for (const ReplicaId& id : config_.learners) keep(id, /*member=*/false);
  for (const ReplicaId& id : config_.in_sync) keep(id, /*member=*/true);
  peers_ = std::move(peers);
  for (auto& [id, peer] : peers_) {
    if (!peer.member) TryJoin(peer);
  }
}

// Rule 3.1. First every commit needs the learner: from then on it has all that
// is committed, now and later. Then it must come to the end of the log as of
// that moment. Then the coordinator is asked.
void Replica::TryJoin(Peer& peer) {
  if (peer.member || peer.leaving || !peer.ready) return;
  // Rule 3.17: what it acknowledged in an earlier epoch may be gone.
  if (peer.epoch < config_.epoch && !options_.bugs.keep_old_acks) return;
  if (!peer.required && role_ == Role::kPrimary && peer.have >= committed_) {
    peer.required = true;
    peer.join_at = last();
  }
  if (peer.required && !peer.asked && peer.have >= peer.join_at) {
    peer.asked = true;
    Report(ReplicaReport::Kind::kJoin, peer.id);
  }
}

void Replica::Tick(absl::Duration now) {
  const absl::Duration awake = std::min(now - ticked_at_, kAwakeMax);
  WatchProgress(now - ticked_at_);
  ticked_at_ = now;
  if (leads()) {
    std::optional<uint64_t> sum;
    constexpr absl::Duration kSumPeriod = absl::Milliseconds(kPeerSumMs);
    const bool due = !peers_.empty() && now - sum_at_ >= kSumPeriod;
    if (due) {
      // Aligned, so that all shards share one message per peer.
      sum_at_ = absl::Floor(now, kSumPeriod);
      sum = listener_.Checksum();
    }
    for (auto& [id, peer] : peers_) {
      if (!IsAtRest(peer)) TickPeer(peer, awake, now);
      if (due) SendHeartbeat(peer, sum, now);
    }
    AdvanceCommit();
    if (listener_.IsShortOfMemory()) Trim();
  }
  if (now - reported_at_ >= absl::Milliseconds(kReplicaReportMs)) {
    TickReports(now);
  }
}

void Replica::TickPeer(Peer& peer, absl::Duration awake, absl::Duration now) {
  // Dropping a backup on a congested link would add its copy to the traffic.
  const bool is_queued = options_.signs != nullptr &&
                         options_.signs->IsCongested(peer.id.server, now);
  if (!is_queued) peer.silence += awake;
  // Rule 3.15: a learner that waits for bandwidth is neither slow nor stuck.
  peer.chase = peer.throttled
                   ? std::clamp(peer.chase - awake, {}, kPaceAfter)
                   : peer.chase + awake;
  if (!peer.throttled || !peer.in_flight.empty()) {
    (is_queued ? peer.queued : peer.stall) += awake;
  }
  if (peer.have >= last()) peer.stall = peer.queued = absl::ZeroDuration();
  JudgePeer(peer, now);
  // A learner with a full disk cannot log the pushes before the drop that would
  // free it. Offered a checkpoint, it deletes its outdated copy.
  if (peer.stall > kStuckAfter + Slack() && peer.silence < kStuckAfter &&
      peer.source == Peer::Source::kMemory && !peer.member && !peer.required &&
      peer.have < listener_.NewestDrop()) {
    peer.stall = absl::ZeroDuration();
    SendState(peer);
  }
  Pump(peer, now);
  const int wait_ms =
      peer.told_commit < committed_ ? kPeerCommitMs : kPeerHeartbeatMs;
  if (now - peer.sent_at >= absl::Milliseconds(wait_ms)) {
    SendHeartbeat(peer, std::nullopt, now);
  }
}

// A server that the coordinator finds well, or that stores records of other
// shards, is busy. But what it owes this one it does not owe for ever.
bool Replica::IsBad(const Peer& peer, absl::Duration now) const {
  const PeerSigns* signs = options_.signs;
  const uint32_t server = peer.id.server;
  if (signs != nullptr && signs->HasStopped(server) && peer.have < last()) {
    return true;
  }
  const PeerSigns::Timeouts timeouts =
      signs != nullptr ? signs->timeouts() : PeerSigns::kDefaultTimeouts;
  absl::Duration silence = absl::Milliseconds(timeouts.silence_ms);
  absl::Duration stall = absl::Milliseconds(timeouts.stall_ms);
  const bool may_be_busy = signs != nullptr && !signs->IsSick(server);
  if (may_be_busy && signs->StoredWithin(server, stall, now)) {
    stall += (kBusyFactor - 1) * absl::Milliseconds(kPeerStallMs);
  }
  if (may_be_busy && signs->IsAlive(server)) {
    silence += (kBusyFactor - 1) * absl::Milliseconds(kPeerSilenceMs);
  }
  return peer.silence > silence || peer.stall > stall;
}

// A backup that has everything, on a server that the coordinator reaches, needs
// no heartbeat besides the checksum.
bool Replica::IsAtRest(const Peer& peer) const {
  return peer.member && !peer.leaving && !peer.owes && peer.have == last() &&
         peer.known_commit == last() && options_.signs != nullptr &&
         options_.signs->IsAlive(peer.id.server);
}

bool Replica::IsIdle() const {
  if (pending_ || damaged_ || IsLogging() || applied_ < committed_ ||
      lacks_room_) {
    return false;
  }
  if (role_ != Role::kPrimary) {
    return role_ == Role::kNone || role_ == Role::kBackup;
  }
  return std::all_of(peers_.begin(), peers_.end(), [this](const auto& peer) {
    return IsAtRest(peer.second);
  });
}

bool Replica::IsChanging() const {
  if (pending_ || role_ == Role::kLearner || role_ == Role::kTakingOver ||
      role_ == Role::kFenced) {
    return true;
  }
  return std::ranges::any_of(peers_, [this](const auto& entry) {
    const Peer& peer = entry.second;
    return !peer.member || peer.leaving ||
           (options_.signs != nullptr &&
            !options_.signs->IsAlive(peer.id.server));
  });
}

// Rule 3.12.
bool Replica::SetsPace(const Peer& peer) const {
  return role_ == Role::kPrimary && !peer.leaving &&
         peer.source != Peer::Source::kCheckpoint && peer.chase > kPaceAfter &&
         peer.stall + peer.queued < kPaceWaitMax && !IsBad(peer, ticked_at_);
}

absl::Duration Replica::Slack() const {
  return options_.signs == nullptr
             ? absl::ZeroDuration()
             : FailureSlack(options_.signs->timeouts().silence_ms);
}

bool Replica::IsCopying() const {
  return std::any_of(peers_.begin(), peers_.end(), [this](const auto& entry) {
    const Peer& peer = entry.second;
    const absl::Duration patience = kCopyPatience + Slack();
    if (peer.source == Peer::Source::kCheckpoint) {
      return peer.silence < patience;
    }
    return peer.copied && !peer.member && peer.stall < patience;
  });
}

bool Replica::AwaitsCheckpoint(const ReplicaId& id) const {
  const auto peer = peers_.find(id);
  return peer != peers_.end() &&
         peer->second.source == Peer::Source::kCheckpoint;
}

bool Replica::MayCopyTo(const ReplicaId& id) const {
  const auto peer = peers_.find(id);
  return role_ == Role::kPrimary && peer != peers_.end() &&
         !peer->second.member && !peer->second.required && !peer->second.copied;
}

// Whose acknowledgements are needed must give them.
void Replica::JudgePeer(Peer& peer, absl::Duration now) {
  if (!IsBad(peer, now) || peer.leaving) return;
  if (peer.member || peer.asked) {
    peer.leaving = true;
    Report(ReplicaReport::Kind::kDrop, peer.id);
  } else {
    peer.required = false;  // nobody was told of it
  }
}

void Replica::TickReports(absl::Duration now) {
  reported_at_ = now;
  if (role_ == Role::kStopped) Report(ReplicaReport::Kind::kStopped);
  if (damaged_) ReportDamage();
  ReportEvidence();
  // The rows of a committed record may be readable now, or known to be lost.
  if (applied_ < committed_ && !deferred_) Resume();
  if (role_ == Role::kFenced) {
    Report(config_.fencing ? ReplicaReport::Kind::kFenced
                           : ReplicaReport::Kind::kTakeAgain);
  }
  for (const auto& [id, peer] : peers_) {
    if (peer.leaving) {
      Report(ReplicaReport::Kind::kDrop, id);
    } else if (peer.asked) {
      Report(ReplicaReport::Kind::kJoin, id);
    }
  }
}

void Replica::SetDamaged(bool damaged) {
  const bool found = damaged && !damaged_;
  damaged_ = damaged;
  if (found) ReportDamage();
}

void Replica::ReportDamage() {
  if (leads() || role_ == Role::kBackup || role_ == Role::kLearner) {
    Report(ReplicaReport::Kind::kDamaged, options_.self);
  }
}

void Replica::Report(ReplicaReport::Kind kind, const ReplicaId& peer) {
  ReplicaReport report;
  report.kind = kind;
  report.shard = options_.shard;
  report.from = options_.self;
  report.epoch = config_.epoch;
  report.peer = peer;
  report.last_epoch = tail_.last().epoch;
  report.last_lsn = last();
  report.committed = position().committed;
  report.unconfirmed = restart_.is_unconfirmed();
  if (kind == ReplicaReport::Kind::kDrop) {
    const Peer& silent = peers_.at(peer);
    report.waited_ms = static_cast<uint32_t>(absl::ToInt64Milliseconds(
        std::min(std::max(silent.silence, silent.stall), absl::Hours(24))));
  }
  effects_.Report(report);
}

std::optional<ReplicaId> Replica::PrimaryId() const {
  for (const ReplicaId& id : config_.in_sync) {
    if (id.server == config_.primary) return id;
  }
  return std::nullopt;
}

const char* RoleName(Role role) {
  static constexpr const char* kRoles[] = {"none",        "learner", "backup",
                                           "taking over", "primary", "fenced",
                                           "stopped"};
  return kRoles[static_cast<int>(role)];
}

std::string Replica::Describe() const {
  std::string text = absl::StrCat(
      RoleName(role_), ", epoch ", config_.epoch, " term ", config_.term,
      ", last ", last(), ", stored ", stored_, ", matched ", matched_,
      ", committed ", committed_, ", applied ", applied_);
  if (pending_) absl::StrAppend(&text, ", promising ", promised_.epoch);
  if (!quiet()) absl::StrAppend(&text, ", log written to ", written_);
  if (installing_) absl::StrAppend(&text, ", installing ", installing_->lsn);
  static constexpr const char* kSources[] = {"memory", "log", "checkpoint"};
  for (const auto& [id, peer] : peers_) {
    absl::StrAppend(
        &text, "; ", id.server, "#", id.incarnation, " has ", peer.have,
        ", next ", peer.next, " from ", kSources[static_cast<int>(peer.source)],
        peer.member ? ", member" : "", peer.required ? ", required" : "",
        peer.asked ? ", asked" : "", peer.leaving ? ", leaving" : "");
  }
  return text;
}

uint32_t Replica::replicas() const {
  uint32_t count = 1;
  for (const auto& [id, peer] : peers_) {
    // One that may be dropped already cannot be chosen.
    if (peer.member && !peer.leaving) ++count;
  }
  return count;
}

Lsn Replica::oldest_needed() const {
  Lsn oldest = committed_ + 1;
  for (const auto& [id, peer] : peers_) {
    oldest = std::min(oldest, peer.have > 0 ? peer.have + 1 : peer.next);
  }
  return oldest;
}

}  // namespace paramo
