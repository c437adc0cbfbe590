#include "tests/sim/hosted_shard.h"

#include <algorithm>
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "tests/sim/server.h"
#include "tests/sim/world.h"

namespace paramo::sim {
namespace {

// Payload of the toy's records. What follows the first two is as the rows of a
// push: unlogged where only memory must keep it.
struct Payload {
  uint64_t session;
  uint64_t seq;
  uint64_t id;
};
constexpr size_t kLoggedBytes = offsetof(Payload, id);

Payload PayloadOf(const Record& record) {
  Payload payload = {};
  const size_t bytes = std::min(sizeof(payload), record.payload.size());
  record.payload.Copy(0, bytes, &payload);
  return payload;
}

uint64_t Mix(uint64_t hash, uint64_t value) {
  hash ^= value + 0x9e3779b97f4a7c15 + (hash << 6) + (hash >> 2);
  return hash * 0xff51afd7ed558ccd;
}

}  // namespace

HostedShard::HostedShard(Server& server, ShardId shard,
                         std::optional<RestoredReplica> restored)
    : server_(server), shard_(shard) {
  Replica::Options options;
  options.shard = shard;
  options.self = server.id();
  if (server.world().options().gray) options.signs = &server.signs();
  options.bugs = server.world().options().bugs.replica;
  replica_ = std::make_unique<Replica>(options, *this, *this);
  if (!restored) return;
  auto stored = server.disk().store.find(shard);
  if (stored != server.disk().store.end()) {
    state_ = stored->second.state;
    damaged_ = stored->second.damaged;
    applied_history_ = stored->second.history;
  }
  log_cut_ = restored->applied.lsn;
  for (const Record& record : restored->tail) {
    const uint32_t crc = record.header.crc32c;
    appended_records_[record.lsn()] = {crc, Durability::kSynced};
    on_disk_[record.lsn()] = {crc, /*kept=*/false, /*synced=*/true};
    log_[record.lsn()] = record;
    if (!record.whole()) guessed_ = record.lsn();
    if (server.world().options().bugs.replay_dedups) {
      const Payload payload = PayloadOf(record);
      replayed_[payload.session] = payload.seq;
    }
  }
  replica_->Restore(std::move(*restored));
}

void HostedShard::Push(const PushRequest& request, PushDone done) {
  if (replica_->serving() != Serving::kAll) {
    done(Hint());
    return;
  }
  if (state_.ended < replica_->config().ended_sessions) {
    done(Hint());  // the record that ends them is under way
    return;
  }
  if (request.session <= state_.ended || IsReleased(request.session)) {
    PushReply reply = Hint();
    reply.outcome = PushReply::Outcome::kExpired;
    done(reply);
    return;
  }
  if (AnswerOld(request, done)) return;
  const uint64_t last = LastAppended(request.session);
  if (request.seq != last + 1 || !replica_->HasRoom(200)) {
    done(Hint());
    return;
  }
  World& world = server_.world();
  waiting_.insert({{request.session, request.seq}, {request.id, done}});
  appended_[request.session] = request.seq;
  const Payload payload = {request.session, request.seq, request.id};
  std::string bytes(reinterpret_cast<const char*>(&payload), sizeof(payload));
  bytes.append(world.loop().Between(0, 100), 'x');
  const size_t unlogged =
      world.level() == Durability::kMemory ? bytes.size() - kLoggedBytes : 0;
  replica_->Append(request.skip ? RecordKind::kSkip : RecordKind::kPush,
                   Rope::FromString(std::move(bytes)), world.level(),
                   world.loop().time(), unlogged);
}

bool HostedShard::IsReleased(uint64_t session) const {
  return session <= state_.expired && !state_.sessions.contains(session);
}

// The payload is {0, up_to, 0} and the exceptions.
void HostedShard::Release(const EndedSessions& ended) {
  if (replica_->serving() != Serving::kAll || !replica_->HasRoom(200)) return;
  std::vector<uint64_t> words = {0, ended.up_to, 0};
  words.insert(words.end(), ended.except.begin(), ended.except.end());
  replica_->Append(
      RecordKind::kSession,
      Rope::FromString(std::string(reinterpret_cast<const char*>(words.data()),
                                   words.size() * sizeof(uint64_t))),
      server_.world().level(), server_.world().loop().time());
}

void HostedShard::ApplyRelease(const Record& record) {
  const size_t bytes = record.payload.size() - sizeof(Payload);
  EndedSessions ended = {PayloadOf(record).seq,
                         std::vector<SessionId>(bytes / sizeof(SessionId))};
  record.payload.Copy(sizeof(Payload), bytes, ended.except.data());
  const Bugs& bugs = server_.world().options().bugs;
  SessionId expired = bugs.release_revives ? 0 : state_.expired;
  RaiseExpired(ended, expired,
               [&](SessionId id) { state_.sessions.try_emplace(id); });
  if (!bugs.release_unmarked)
    state_.expired = std::max(state_.expired, expired);
  const auto has_ended = [&](const auto& one) {
    return ended.Contains(one.first);
  };
  server_.world().result().progress["sessions released"] +=
      std::erase_if(state_.sessions, has_ended);
  std::erase_if(appended_, has_ended);
  std::erase_if(waiting_,
                [&](const auto& one) { return has_ended(one.first); });
}

// A number that is appended already: its answer, now or when it is applied.
bool HostedShard::AnswerOld(const PushRequest& request, const PushDone& done) {
  const Bugs& bugs = server_.world().options().bugs;
  const auto session = state_.sessions.find(request.session);
  const uint64_t applied =
      session == state_.sessions.end() ? 0 : session->second.last;
  if (request.seq <= applied) {
    waiting_.insert({{request.session, request.seq}, {request.id, done}});
    Answer({request.session, request.seq},
           session->second.skipped.count(request.seq) != 0);
    return true;
  }
  if (bugs.dedup_by_applied) {
    appended_[request.session] = request.seq - 1;
    return false;
  }
  if (request.seq > LastAppended(request.session)) return false;
  waiting_.insert({{request.session, request.seq}, {request.id, done}});
  return true;
}

uint64_t HostedShard::LastAppended(uint64_t session) const {
  auto it = appended_.find(session);
  return it == appended_.end() ? 0 : it->second;
}

void HostedShard::Answer(const Number& number, bool skipped) {
  const auto [begin, end] = waiting_.equal_range(number);
  std::vector<Waiting> answered;
  for (auto it = begin; it != end; ++it) answered.push_back(it->second);
  waiting_.erase(begin, end);
  if (replica_->serving() == Serving::kNothing) return;
  PushReply reply = Hint();
  reply.outcome =
      skipped ? PushReply::Outcome::kSkipped : PushReply::Outcome::kApplied;
  for (const Waiting& waiting : answered) {
    if (!skipped) {
      server_.world().OnAck(server_, shard_, *replica_, waiting.id);
    }
    waiting.done(reply);
  }
}

PushReply HostedShard::Hint() const {
  PushReply reply;
  reply.primary_hint = replica_->config().primary;
  reply.hint_epoch = replica_->config().epoch;
  reply.history = replica_->config().history;
  return reply;
}

void HostedShard::Apply(const Record& record) {
  const auto kind = static_cast<RecordKind>(record.header.kind);
  const Payload payload = PayloadOf(record);
  const bool numbered = kind == RecordKind::kPush || kind == RecordKind::kSkip;
  const auto seen = replayed_.find(payload.session);
  if (numbered && seen != replayed_.end() && payload.seq <= seen->second) {
    return;  // "a duplicate"
  }
  state_.hash = Mix(Mix(state_.hash, record.header.crc32c), payload.id);
  applied_history_ = record.header.history;
  if (numbered && IsReleased(payload.session)) {  // since it was appended
    return server_.world().OnApply(
        server_, shard_, record, /*push=*/0,
        damaged_ || record.lsn() <= guessed_ ? 0 : state_.hash);
  }
  if (kind == RecordKind::kSession && payload.seq != 0) {
    ApplyRelease(record);
  } else if (kind == RecordKind::kSession) {
    state_.ended = std::max(state_.ended, payload.session);
    state_.sessions.erase(state_.sessions.begin(),
                          state_.sessions.upper_bound(state_.ended));
  }
  if (numbered && !server_.world().options().bugs.sessions_lost) {
    ToyState::Session& session = state_.sessions[payload.session];
    if (payload.seq != session.last + 1) {
      server_.world().checker().Violation("a session's number is missing");
    }
    session.last = payload.seq;
    if (kind == RecordKind::kSkip) session.skipped.insert(payload.seq);
  }
  server_.world().OnApply(
      server_, shard_, record, kind == RecordKind::kPush ? payload.id : 0,
      damaged_ || record.lsn() <= guessed_ ? 0 : state_.hash);
  if (numbered) {
    Answer({payload.session, payload.seq}, kind == RecordKind::kSkip);
  }
}

void HostedShard::OnServing(Serving serving) {
  if (serving == Serving::kNothing) {
    waiting_.clear();  // their clients ask again
    return;
  }
  server_.world().OnPrimary(server_, shard_, *this);
  if (!waiting_.empty()) return;
  appended_.clear();
  for (const auto& [id, session] : state_.sessions) {
    appended_[id] = session.last;
  }
  const uint64_t ended = replica_->config().ended_sessions;
  if (state_.ended >= ended) return;
  const Payload payload = {ended, 0, 0};
  replica_->Append(
      RecordKind::kSession,
      Rope::FromString(std::string(reinterpret_cast<const char*>(&payload),
                                   sizeof(payload))),
      server_.world().level(), server_.world().loop().time());
}

void HostedShard::OnTruncated(Lsn lsn) {
  const ShardConfig& config = replica_->config();
  auto it = appended_records_.upper_bound(lsn);
  for (auto cut = it; cut != appended_records_.end(); ++cut) {
    server_.world().checker().OnTruncated({shard_, config.history},
                                          server_.node(), config.term,
                                          cut->first, cut->second.crc);
  }
  appended_records_.erase(it, appended_records_.end());
  checked_ = std::min(checked_, lsn);
  auto& acknowledged = server_.acknowledged(shard_);
  acknowledged.erase(acknowledged.upper_bound(lsn), acknowledged.end());
  log_.erase(log_.upper_bound(lsn), log_.end());
}

void HostedShard::OnStopped(const absl::Status& status) {
  server_.disk().stopped.insert(shard_);
  server_.world().OnStopped(server_, shard_, damaged_, ToString(status));
}

void HostedShard::OnVoid() {
  waiting_.clear();
  if (is_void_) return;
  is_void_ = true;
  server_.BeginAnew(shard_);
}

bool HostedShard::WriteLog(const Record& record, Durability level) {
  if (IsMark(record.header)) {
    if (static_cast<RecordKind>(record.header.kind) == RecordKind::kRestart) {
      appended_records_.clear();
      // Behind a checkpoint all is void; else the store has it.
      if (record.lsn() > replica_->applied()) {
        server_.acknowledged(shard_).clear();
      }
      log_.clear();
      log_cut_ = record.lsn();
      ++marks_unwritten_;
    }
  } else {
    appended_records_[record.lsn()] = {record.header.crc32c, level};
  }
  const bool kept = server_.WriteLog(record, level);
  if (kept) OnWritten(record.header);
  if (!IsMark(record.header)) log_[record.lsn()] = record;
  return kept;
}

void HostedShard::SavePromise(const Promise& promise) {
  server_.SavePromise(shard_, promise);
}

void HostedShard::OnWritten(const RecordHeader& header) {
  if (!IsMark(header)) {
    on_disk_[header.lsn] = {header.crc32c, /*kept=*/true, /*synced=*/false};
    unsynced_from_ = std::min(unsynced_from_, header.lsn);
  } else if (static_cast<RecordKind>(header.kind) == RecordKind::kRestart) {
    on_disk_.clear();
    --marks_unwritten_;
  } else {
    on_disk_.erase(on_disk_.upper_bound(header.lsn), on_disk_.end());
  }
}

void HostedShard::OnReachedDisk(const RecordHeader& header) {
  const auto record = on_disk_.find(header.lsn);
  if (record == on_disk_.end() || IsMark(header)) return;
  if (record->second.crc == header.crc32c) record->second.kept = false;
}

void HostedShard::OnSynced() {
  auto it = on_disk_.lower_bound(std::exchange(unsynced_from_, ~Lsn{0}));
  for (; it != on_disk_.end(); ++it) {
    it->second.synced |= !it->second.kept;
    if (!it->second.synced)
      unsynced_from_ = std::min(unsynced_from_, it->first);
  }
}

// The log is synced before a state is stored that has no records with it.
bool HostedShard::MayForgetTail() const {
  if (marks_unwritten_ > 0) return false;  // nor is what follows them
  const auto stored = server_.disk().store.find(shard_);
  if (stored == server_.disk().store.end() || stored->second.tail.empty()) {
    return true;
  }
  const auto end =
      appended_records_.upper_bound(stored->second.tail.back().lsn());
  return std::all_of(appended_records_.begin(), end, [&](const auto& one) {
    const auto disk = on_disk_.find(one.first);
    return disk != on_disk_.end() && disk->second.crc == one.second.crc &&
           (disk->second.synced || one.second.level != Durability::kSynced);
  });
}

// What is acknowledged up to `lsn` is held at its durability.
void HostedShard::CheckHeld(Lsn lsn) {
  for (auto it = appended_records_.upper_bound(checked_);
       it != appended_records_.end() && it->first <= lsn; ++it) {
    const auto disk = on_disk_.find(it->first);
    const bool written =
        disk != on_disk_.end() && disk->second.crc == it->second.crc;
    const Durability level = it->second.level;
    server_.acknowledged(shard_)[it->first] = it->second.crc;
    if (level == Durability::kMemory || (written && disk->second.synced) ||
        (written && level == Durability::kWritten)) {
      continue;
    }
    server_.world().checker().Violation(absl::StrCat(
        "shard ", shard_, ": server ", server_.node(), " acknowledges record ",
        it->first, ", which its disk does not have"));
  }
  checked_ = std::max(checked_, lsn);
}

void HostedShard::Send(const ReplicaId& to, PeerMessage message) {
  if (message.kind == PeerMessage::Kind::kAck) CheckHeld(message.position);
  server_.SendToPeer(to, std::move(message));
}

void HostedShard::Report(const ReplicaReport& report) {
  server_.SendReport(report);
}

void HostedShard::ReadLog(const ReplicaId& peer, Lsn from, size_t bytes_max) {
  World& world = server_.world();
  ++world.result().progress["log reads"];
  std::optional<std::vector<Record>> records;
  if (from > log_cut_) {
    records.emplace();
    size_t bytes = 0;
    for (auto it = log_.find(from); it != log_.end() && bytes < bytes_max;
         ++it) {
      if (it->second.header.unlogged > 0 ||
          it->second.kind() == RecordKind::kLoss) {
        break;
      }
      records->push_back(it->second);
      bytes += it->second.bytes();
    }
  }
  if (records && records->empty() && from <= replica_->last()) records.reset();
  server_.After(world.loop().Between(50, 2000),
                [this, peer, records = std::move(records)]() mutable {
                  const absl::Duration now = server_.world().loop().time();
                  if (records) {
                    replica_->OnLogRead(peer, std::move(*records), now);
                  } else {
                    replica_->OnLogCut(peer, now);
                  }
                });
}

void HostedShard::SendCheckpoint(const ReplicaId& learner) {
  ++server_.world().result().progress["checkpoints"];
  server_.SendCheckpoint(learner, shard_, state_, replica_->applied_position(),
                         applied_history_, damaged_);
}

void HostedShard::InstallCheckpoint(const ToyState& state,
                                    const LogPosition& at, HistoryId history,
                                    bool damaged) {
  if (replica_->role() != Role::kLearner) return;
  if (history != replica_->config().history) return;
  if (at.lsn <= replica_->committed()) return;
  if (!MayForgetTail()) return;
  state_ = state;
  damaged_ = damaged;
  applied_history_ = history;
  server_.disk().store[shard_] = {state, at, history, damaged, /*tail=*/{}};
  server_.world().checker().OnHolds({shard_, history}, server_.node());
  replica_->OnCheckpointInstalled(at, server_.world().loop().time());
}

void HostedShard::Flush(bool stopping) {
  const Lsn applied = replica_->applied();
  if (applied == 0 || replica_->role() == Role::kStopped || is_void_) return;
  const LogPosition at = replica_->applied_position();
  auto stored = server_.disk().store.find(shard_);
  if (stored != server_.disk().store.end() && stored->second.at.lsn > applied) {
    return;  // a checkpoint is being installed
  }
  if (server_.world().options().bugs.cut_unstored) {
    server_.disk().CutLog(shard_, applied);
    return;
  }
  const bool idle = replica_->IsLeftAlone();
  std::vector<Record> tail;
  if (idle || stopping || replica_->lacks_log()) {
    for (Lsn lsn = applied + 1; lsn <= replica_->last(); ++lsn) {
      tail.push_back(replica_->unapplied(lsn));
    }
  }
  if (tail.empty() && !MayForgetTail()) return;
  const bool leaves = idle && !stopping && !tail.empty();
  server_.disk().store[shard_] = {state_, at, applied_history_, damaged_,
                                  std::move(tail)};
  if (leaves && !replica_->lacks_log()) {
    ++server_.world().result().progress["logs left"];
    replica_->LeaveLog();
  }
  // Cut what is stored, most of the time also from under slow learners.
  Lsn cut = applied;
  if (!server_.world().loop().Chance(0.5)) {
    cut = std::min(cut, replica_->oldest_needed() - 1);
  }
  log_cut_ = std::max(log_cut_, cut);
  log_.erase(log_.begin(), log_.upper_bound(log_cut_));
}

void HostedShard::Damage() {
  damaged_ = true;
  state_.hash ^= 1;
}

}  // namespace paramo::sim
