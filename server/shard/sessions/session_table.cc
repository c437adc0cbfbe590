#include "server/shard/sessions/session_table.h"

#include <algorithm>
#include <optional>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/random.h"
#include "paramo/v1/shard_state.pb.h"

namespace paramo {
namespace {

// Fences every real session epoch.
constexpr uint32_t kRetiredEpoch = ~uint32_t{0};
// Every real session epoch replaces a session that was only reserved.
constexpr uint32_t kReservedEpoch = 0;

v1::SessionState SaveSession(SessionId id, const Session& session) {
  v1::SessionState proto;
  proto.set_session(id);
  proto.set_session_epoch(session.epoch());
  proto.set_last_seq(session.last());
  proto.set_colour(session.colour());
  proto.set_applied(session.applied());
  v1::WrittenTables& written = *proto.mutable_written();
  if (session.idle()) {
    // The format keeps used() in the last answer.
    if (session.last() > 0) proto.add_answers()->set_lsn(session.used());
    proto.set_idle(true);
    return proto;
  }
  session.written().MergeInto(written);
  const SeqNo first = session.last() - session.answers() + 1;
  for (SeqNo seq = first; seq <= session.last(); ++seq) {
    const Session::Answer& answer = session.AnswerOf(seq);
    v1::SessionState::Answer& out = *proto.add_answers();
    out.set_payload_hash_low(answer.hash_low);
    out.set_payload_hash_high(answer.hash_high);
    out.set_code(answer.code);
    out.set_outcome(answer.outcome);
    out.set_reason(answer.reason);
    out.set_lsn(answer.lsn);
    out.set_rows_skipped(answer.rows_skipped);
    for (const wire::PartReply& part : session.PartsOf(seq)) {
      v1::SessionState::Part& saved = *out.add_parts();
      saved.set_index(part.index);
      saved.set_code(part.code);
      saved.set_reason(part.reason);
    }
  }
  return proto;
}

Session RestoreSession(const v1::SessionState& proto) {
  if (proto.idle() || proto.answers().empty()) {
    Session idle(proto.session_epoch(), proto.last_seq(),
                 proto.answers().empty() ? 0 : proto.answers(0).lsn(),
                 proto.applied());
    idle.set_colour(proto.colour());
    return idle;
  }
  SeqNo seq = proto.last_seq() - proto.answers_size();
  Session session(proto.session_epoch(), seq, /*used=*/0, proto.applied());
  session.set_colour(proto.colour());
  session.written().Restore(proto.has_written() ? &proto.written() : nullptr);
  for (const v1::SessionState::Answer& saved : proto.answers()) {
    Session::Answer answer;
    answer.hash_low = saved.payload_hash_low();
    answer.hash_high = saved.payload_hash_high();
    answer.code = saved.code();
    answer.outcome = saved.outcome();
    answer.reason = saved.reason();
    answer.lsn = saved.lsn();
    answer.rows_skipped = saved.rows_skipped();
    session.Record(++seq, answer);
    for (const v1::SessionState::Part& part : saved.parts()) {
      const wire::PartReply reply{part.index(), part.code(), part.reason()};
      session.RecordParts(seq, {&reply, 1});
    }
  }
  return session;
}

}  // namespace

Refusal SessionTable::ExpiredRefusal(SessionId session) const {
  if (session <= options_.ended_by_promotion()) {
    return {absl::FailedPreconditionError(absl::StrCat(
                "session ", session, " has ended: shard ", options_.shard,
                " was promoted unsafely and may have lost pushes of it; open a "
                "new one")),
            wire::Reason::kSessionExpired};
  }
  return {absl::FailedPreconditionError(absl::StrCat(
              "session ", session,
              " has expired: its client was silent for longer than the "
              "coordinator's --session-lease, or ",
              kSessionsPerShardMax, " others were used since; open a new one")),
          wire::Reason::kSessionExpired};
}

const Session* SessionTable::Find(const wire::SectionHeader& header) const {
  const auto found = sessions_.find(header.session);
  return found != sessions_.end() &&
                 found->second.epoch() == header.session_epoch
             ? &found->second
             : nullptr;
}

Refusal SessionTable::Check(const wire::SectionHeader& header) {
  auto session = sessions_.find(header.session);
  auto gate = gates_.find(header.session);
  std::optional<uint32_t> newest;
  if (session != sessions_.end()) newest = session->second.epoch();
  if (gate != gates_.end()) {
    newest = std::max(newest.value_or(0), gate->second.epoch());
  }
  if (newest.has_value() && header.session_epoch < *newest) {
    return {absl::FailedPreconditionError(
                "a newer incarnation of this session is active"),
            wire::Reason::kSessionFenced};
  }
  if (newest == header.session_epoch) return {};
  if (header.seq > kSessionWindow ||
      (!newest.has_value() && header.session <= expired_)) {
    return ExpiredRefusal(header.session);
  }
  // A client that died after a refused first push leaves a gate and no session.
  if (gates_.size() >= kSessionsPerShardMax + kSessionsExpiredAtOnce) {
    for (auto next = gates_.begin(); next != gates_.end();) {
      const auto unused = next++;
      if (unused->second.appended() == 0 && unused->second.held().empty() &&
          unused->first != header.session) {
        gates_.erase(unused);
      }
    }
  }
  // Job members do not expire, so they can exceed the limit.
  if (!newest.has_value() &&
      std::max(sessions_.size(), gates_.size()) >=
          kSessionsPerShardMax + kSessionsExpiredAtOnce) {
    return {absl::ResourceExhaustedError(absl::StrCat(
                "the shard has ", kSessionsPerShardMax, " sessions in use")),
            wire::Reason::kOverloaded};
  }
  return {};
}

SessionGate& SessionTable::GateOf(const wire::SectionHeader& header) {
  auto gate = gates_.find(header.session);
  if (gate != gates_.end() && gate->second.epoch() == header.session_epoch) {
    return gate->second;
  }
  if (gate != gates_.end()) {  // a newer incarnation: the older is fenced
    RefuseWaiting(gate->second,
                  {absl::FailedPreconditionError("session fenced"),
                   wire::Reason::kSessionFenced});
    gates_.erase(gate);
  }
  const Session* session = Find(header);
  return gates_
      .emplace(header.session,
               SessionGate(header.session_epoch,
                           session != nullptr ? session->last() : 0))
      .first->second;
}

SessionGate* SessionTable::FindGate(SessionId session) {
  const auto gate = gates_.find(session);
  return gate == gates_.end() ? nullptr : &gate->second;
}

void SessionTable::Hold(SectionTask* task, SessionGate& gate,
                        absl::Duration now) {
  counters_.held_pushes.Add(1);
  task->held_until =
      std::min(task->deadline, now + absl::Milliseconds(kHeldPushMs));
  if (SectionTask* replaced = gate.Hold(task->header().seq, task)) {
    counters_.held_pushes.Add(-1);
    options_.refuse(replaced, {absl::AbortedError("sent again meanwhile"),
                               wire::Reason::kSeqGap});
  }
}

SectionTask* SessionTable::TakeHeld(SessionGate& gate) {
  SectionTask* next = gate.TakeNext();
  if (next != nullptr) counters_.held_pushes.Add(-1);
  return next;
}

void SessionTable::ExpireHeld(absl::Duration now) {
  std::vector<SectionTask*> expired;
  for (auto& [id, gate] : gates_) {
    auto& held = gate.held();
    for (auto task = held.begin(); task != held.end();) {
      if (task->second->held_until > now) {
        ++task;
        continue;
      }
      counters_.held_pushes.Add(-1);
      task->second->reply.header.expected_seq = gate.appended() + 1;
      expired.push_back(task->second);
      task = held.erase(task);
    }
  }
  for (SectionTask* task : expired) {
    options_.refuse(
        task, {absl::AbortedError(absl::StrCat(
                   "number ", task->reply.header.expected_seq,
                   " of the session has not come; send this one after it")),
               wire::Reason::kSeqGap});
  }
}

void SessionTable::RefuseAllWaiting(const Refusal& refusal) {
  for (auto& [id, gate] : gates_) RefuseWaiting(gate, refusal);
}

absl::StatusOr<Session*> SessionTable::Open(const wire::SectionHeader& header) {
  auto found = sessions_.find(header.session);
  if (found != sessions_.end() &&
      found->second.epoch() > header.session_epoch) {
    return nullptr;
  }
  if (found == sessions_.end()) {
    if (header.session <= expired_) return nullptr;
    if (sessions_.size() >= kSessionsPerShardMax) ExpireIdle();
  }
  if (found == sessions_.end() ||
      found->second.epoch() < header.session_epoch) {
    found = sessions_
                .insert_or_assign(header.session, Session(header.session_epoch))
                .first;
  }
  if (header.seq != found->second.last() + 1) {
    return absl::DataLossError(
        absl::StrCat("session ", header.session, " is at number ",
                     found->second.last(), ", the record has ", header.seq));
  }
  found->second.set_colour(header.colour);
  return &found->second;
}

SectionTask* SessionTable::Settle(const wire::SectionHeader& header) {
  SessionGate* gate = FindGate(header.session);
  if (gate == nullptr || gate->epoch() != header.session_epoch) return nullptr;
  return gate->Settle(header.seq);
}

void SessionTable::End(SessionId session, const Refusal& refusal) {
  sessions_.erase(session);
  if (SessionGate* gate = FindGate(session)) RefuseWaiting(*gate, refusal);
  gates_.erase(session);
}

void SessionTable::EndUpTo(SessionId last) {
  expired_ = std::max(expired_, last);
  absl::erase_if(sessions_,
                 [&](const auto& session) { return session.first <= last; });
  for (auto gate = gates_.begin(); gate != gates_.end();) {
    const SessionId id = (gate++)->first;
    if (id <= last) End(id, ExpiredRefusal(id));
  }
}

bool SessionTable::WouldRelease(const EndedSessions& ended) const {
  return ended.up_to > expired_ ||
         std::any_of(
             sessions_.begin(), sessions_.upper_bound(ended.up_to),
             [&](const auto& one) { return HasEnded(one.first, ended); });
}

void SessionTable::Release(const EndedSessions& ended) {
  RaiseExpired(ended, expired_, [this](SessionId session) {
    sessions_.try_emplace(session, kReservedEpoch);
  });
  absl::erase_if(sessions_, [&](const auto& session) {
    return HasEnded(session.first, ended);
  });
  for (auto gate = gates_.begin(); gate != gates_.end();) {
    const SessionId id = (gate++)->first;
    if (HasEnded(id, ended)) End(id, ExpiredRefusal(id));
  }
  for (size_t before = 0; sessions_.size() > kSessionsPerShardMax &&
                          std::exchange(before, size()) != size();) {
    ExpireIdle();
  }
}

bool SessionTable::HasEnded(SessionId session,
                            const EndedSessions& ended) const {
  return ended.Contains(session) && !options_.is_member(session);
}

void SessionTable::Age(absl::Duration now, absl::Duration patience,
                       const ClosedSessions& closed) {
  absl::erase_if(gates_, [](auto& gate) { return gate.second.TakeUnused(); });
  if (gates_.capacity() > 4 * gates_.size()) gates_.rehash(0);
  size_t bytes = gates_.capacity() * sizeof(*gates_.begin()) +
                 sessions_.size() * sizeof(*sessions_.begin()) * 6 / 5;
  for (auto& [id, session] : sessions_) {
    if (session.idle()) continue;
    // A member may repeat a push after an outage of any length.
    if (!options_.is_member(id)) {
      closed.Contains(id) ? session.MakeIdle() : session.Age(now, patience);
    }
    bytes += session.heap_bytes();
  }
  const auto now_counted = static_cast<int64_t>(bytes);
  counters_.session_bytes.Add(now_counted -
                              std::exchange(counted_bytes_, now_counted));
}

void SessionTable::Retire(SessionId session) {
  if (sessions_.size() >= kSessionsPerShardMax) ExpireIdle();
  sessions_.insert_or_assign(session, Session(kRetiredEpoch));
}

bool SessionTable::IsRetired(SessionId session) const {
  const auto found = sessions_.find(session);
  return found != sessions_.end() && found->second.epoch() == kRetiredEpoch &&
         found->second.last() == 0;
}

uint64_t SessionTable::Checksum() const {
  uint64_t sum = Mix64(expired_);
  for (const auto& [id, session] : sessions_) {
    sum += Mix64(Mix64(id) + session.epoch()) ^ Mix64(session.last());
  }
  return sum;
}

void SessionTable::Save(v1::ShardState& state) const {
  state.set_expired_sessions(expired_);
  for (const auto& [id, session] : sessions_) {
    *state.add_sessions() = SaveSession(id, session);
  }
}

void SessionTable::Restore(const v1::ShardState& state) {
  sessions_.clear();
  expired_ = state.expired_sessions();
  for (const v1::SessionState& session : state.sessions()) {
    sessions_.emplace(session.session(), RestoreSession(session));
  }
}

// Depends only on applied records, so every replica expires the same sessions.
void SessionTable::ExpireIdle() {
  std::vector<std::pair<Lsn, SessionId>> idle;
  for (const auto& [id, session] : sessions_) {
    if (!options_.is_member(id)) idle.emplace_back(session.used(), id);
  }
  const size_t count = std::min(idle.size(), kSessionsExpiredAtOnce);
  std::partial_sort(idle.begin(), idle.begin() + count, idle.end());
  idle.resize(count);
  for (const auto& [used, id] : idle) {
    expired_ = std::max(expired_, id);
    End(id, ExpiredRefusal(id));
  }
}

void SessionTable::RefuseWaiting(SessionGate& gate, const Refusal& refusal) {
  counters_.held_pushes.Add(-static_cast<int64_t>(gate.held().size()));
  for (SectionTask* task : gate.TakeWaiting()) options_.refuse(task, refusal);
}

}  // namespace paramo
