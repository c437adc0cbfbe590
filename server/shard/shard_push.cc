// A push on its shard, up to its record. The order of the checks is part of
// the specification (docs/internals/data_path.md): fence, checksum, session,
// sequence, shape, values; then append. What the record does: ReplicatedState.
#include <algorithm>
#include <utility>

#include "absl/algorithm/container.h"
#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/fault_point.h"
#include "common/base/limits.h"
#include "paramo/v1/log_record.pb.h"
#include "server/shard/decode.h"
#include "server/shard/holds.h"
#include "server/shard/push_checker.h"
#include "server/shard/push_record.h"
#include "server/shard/quota_view.h"
#include "server/shard/rounds/round_durability.h"
#include "server/shard/rows/largest_table.h"
#include "server/shard/sessions/membership.h"
#include "server/shard/shard.h"

namespace paramo {
namespace {

bool IsNumbered(const wire::SectionHeader& header) {
  return header.session != kNoSession && header.seq != 0;
}

std::string EncodeRefusal(const wire::SectionHeader& header,
                          const wire::SectionReplyHeader& reply) {
  v1::RefusalRecord proto;
  proto.set_session(header.session);
  proto.set_session_epoch(header.session_epoch);
  proto.set_seq(header.seq);
  proto.set_colour(header.colour);
  proto.set_payload_hash_low(header.payload_hash_low);
  proto.set_payload_hash_high(header.payload_hash_high);
  proto.set_code(reply.code);
  proto.set_reason(reply.reason);
  return proto.SerializeAsString();
}

}  // namespace

void Shard::Push(SectionTask* task) {
  if (!task->header().is_bundle()) tables().PrefetchTable(task->header().table);
  Refusal refusal = Fence(*task);
  if (refusal.refused()) return Refuse(task, refusal);
  FaultPoint("server.push.received");
  absl::Status crc = wire::CheckCrc(task->data->rope, task->section);
  if (!crc.ok()) return Refuse(task, {crc, wire::Reason::kChecksum});

  const wire::SectionHeader& header = task->header();
  if (!IsNumbered(header)) return HandleFresh(task, nullptr);
  refusal = state_.CheckMember(header, *view_);
  if (!refusal.refused()) refusal = state_.sessions().Check(header);
  if (refusal.refused()) return Refuse(task, refusal);
  SessionGate& gate = state_.sessions().GateOf(header);
  const Session* session = state_.sessions().Find(header);

  switch (gate.Check(header.seq, session)) {
    case SeqVerdict::kFresh: {
      const SessionId id = header.session;  // the task may be gone after this
      HandleFresh(task, &gate);
      return TakeHeld(id);
    }
    case SeqVerdict::kPending:
      if (SectionTask* replaced = gate.Attach(header.seq, task)) {
        Refuse(replaced, {absl::AbortedError("sent again meanwhile"),
                          wire::Reason::kSeqGap});
      }
      return;
    case SeqVerdict::kDuplicate:
      return AnswerDuplicate(task, *session);
    case SeqVerdict::kHold:
      return state_.sessions().Hold(task, gate, options_.clock->Now());
    case SeqVerdict::kGap:
      task->reply.header.expected_seq = gate.appended() + 1;
      return Refuse(
          task, {absl::AbortedError(absl::StrCat(
                     "number ", header.seq, " is more than ", kSessionWindow,
                     " ahead; expected is ", gate.appended() + 1)),
                 wire::Reason::kSeqGap});
    case SeqVerdict::kForgotten:
      return Refuse(task, {absl::FailedPreconditionError(absl::StrCat(
                               "number ", header.seq,
                               " is outside the deduplication window: the "
                               "retry came too late, or more than ",
                               kSessionWindow, " pushes were in flight")),
                           wire::Reason::kSessionExpired});
  }
}

// The pushes that waited for the number before them. Handling one may end the
// session, and its gate with it.
void Shard::TakeHeld(SessionId session) {
  while (SessionGate* gate = state_.sessions().FindGate(session)) {
    SectionTask* next = state_.sessions().TakeHeld(*gate);
    if (next == nullptr) return;
    HandleFresh(next, gate);
  }
}

// Clock, shape, dimensions, values. Fills task.parts.
Refusal Shard::Validate(SectionTask& task) {
  const wire::SectionHeader& header = task.header();
  const JobMember* member = jobs().MemberOf(header.session);
  if (member != nullptr) {
    const Refusal round = jobs().CheckRound(task, *member->job);
    if (round.refused()) return round;
  }
  if (task.keys.empty() && task.section.keys.size == 0) {
    if (header.end_of_clock() && task.section.values.size == 0 &&
        !header.is_bundle()) {
      return {};
    }
    return {absl::InvalidArgumentError(
                "no keys; only the end of a clock may be empty"),
            wire::Reason::kKeys};
  }
  if (header.is_bundle()) {
    const Refusal bundle = ListBundle(task);
    if (bundle.refused()) return bundle;
  } else {
    ListParts(task);
  }
  tables().Resolve(task);
  const bool disk_full = !options_.port->CheckDisk().ok();
  const PushChecker checker{
      options_.id,          options_.shard_count, *view_,   tables(), jobs(),
      residency_.evictor(), residency_.limiter(), disk_full};
  for (TablePart& part : task.parts) {
    if (part.rejected()) continue;  // before the push waited for rows
    const Refusal refusal = checker.Check(task, part);
    if (refusal.refused() &&
        !RejectsAlone(task, part, refusal, *options_.counters)) {
      return refusal;
    }
  }
  // A quota refuses the whole bundle, so that the shard takes none of the step.
  if (view_->quotas != nullptr) {
    const Refusal full = view_->quotas->CheckNewKeys(task.parts, tables(), header.is_admitted());
    if (full.refused()) return full;
  }
  return CheckLogRoom(task);
}

Refusal Shard::ListBundle(SectionTask& task) const {
  if (!task.parts.empty()) return {};
  DecodeError error = ListParts(task);
  if (error.status.ok()) error = CheckPushedBundle(task);
  if (!error.status.ok()) return {error.status, error.reason};
  return {};
}

// The strongest durability of its tables.
Durability Shard::DurabilityOf(const SectionTask& task) const {
  std::optional<Durability> strongest;
  const auto add = [&](const TableConfig* table) {
    if (table == nullptr) return;
    strongest = std::max(strongest, std::optional(table->durability));
  };
  if (task.parts.empty() && !task.header().is_bundle()) {
    add(tables().ConfigOf(task.header().table));
  }
  for (const TablePart& part : task.parts) {
    add(tables().EntryOf(task, part).config);
  }
  if (strongest.has_value()) return *strongest;
  const wire::SectionHeader& header = task.header();
  const JobMember* member = jobs().MemberOf(header.session);
  const Session* session = state_.sessions().Find(header);
  const SeqNo applied = session == nullptr ? 0 : session->last();
  if (member == nullptr || header.seq != applied + 1)
    return tables().control_level();
  return DurabilityOfEnd(*member->job, member->worker, header.clock, tables());
}

Refusal Shard::CheckLogRoom(const SectionTask& task) const {
  const size_t bytes = task.section.keys.size + task.section.values.size;
  if (absl::Status disk = options_.port->CheckDisk();
      !disk.ok() &&
      !(OnlyDeletes(task.data->rope, task.section) &&
        options_.port->AdmitDelete(task.keys.size() * sizeof(Key)))) {
    return {NameLargestTable(disk, options_.store, *view_),
            wire::Reason::kOverloaded};
  }
  if (replica_->HasRoom(bytes) && options_.port->HasRoom(bytes)) return {};
  return {absl::ResourceExhaustedError(
              "too many bytes of pushes wait for the log, for replicas, or "
              "for their rows to be stored"),
          wire::Reason::kOverloaded};
}

// `gate` is null for a push without a number. A refusal that is final consumes
// its number, as a record of its own, so that it wedges nothing.
void Shard::HandleFresh(SectionTask* task, SessionGate* gate) {
  state_.FinishRound();
  if (hold_ != nullptr && HoldsPush(hold_.get(), *task, jobs())) {
    // The pushes that the cut waits for must still be admitted.
    if (options_.round_memory->IsNearlyFull()) {
      return Refuse(task, {absl::ResourceExhaustedError(
                               "too many bytes of pushes wait for a "
                               "snapshot's cut (--held-bytes)"),
                           wire::Reason::kOverloaded});
    }
    task->ReleaseRows();  // the cut may wait for pushes that need the memory
    task->fetch = 0;
    return behind_.Add(LsnWaiters::kUntilCut, task);
  }
  Refusal refusal = Validate(*task);
  if (!refusal.refused()) {
    refusal = residency_.HoldPushedRows(*task);
    if (task->fetch != 0) return residency_.Wait(task);
  }
  if (refusal.refused() && (gate == nullptr || !ConsumesNumber(refusal))) {
    return Refuse(task, refusal);
  }
  wire::SectionHeader& header = task->section.header;
  if (gate != nullptr) gate->Append(header.seq);
  // They wait for the record now; the task may be done when it is appended.
  RunFollowers(std::exchange(task->followers, {}));
  if (refusal.refused()) {
    task->reply.parts.clear();
    NoteRefusal(task->reply, refusal);
    return Append(RecordKind::kRefusal,
                  Rope::FromString(EncodeRefusal(header, task->reply.header)),
                  tables().control_level(), task);
  }
  header.shard = options_.id;
  if (!header.has(wire::kExamples)) header.examples = 1;
  AppendPush(task);
}

// Rule 5.7: the close of a round follows the push that completes it at once.
// A proposed record may change the members or tables before the push applies.
void Shard::AppendPush(SectionTask* task) {
  const wire::SectionHeader& header = task->header();
  const JobMember* member = task->ends_step() && applied() >= proposed_
                                ? jobs().MemberOf(header.session)
                                : nullptr;
  ShardJob* job = member != nullptr && !member->left ? member->job : nullptr;
  if (job != nullptr) job->ExpectEnd(member->worker, header.clock);
  Append(RecordKind::kPush, EncodePush(*task), DurabilityOf(*task), task);
  if (job != nullptr) CloseCompleteRounds(*job);
}

void Shard::AnswerDuplicate(SectionTask* task, const Session& session) {
  const wire::SectionHeader& header = task->header();
  if (session.last() - header.seq >= session.answers()) {  // rule 2.13
    options_.counters->duplicates.Add();
    task->reply.header.outcome = static_cast<uint32_t>(wire::Outcome::kApplied);
    task->reply.header.lsn = session.used();
    return Finish(task);
  }
  const Session::Answer& answer = session.AnswerOf(header.seq);
  if (answer.hash_low != header.payload_hash_low ||
      answer.hash_high != header.payload_hash_high) {
    return Refuse(task,
                  {absl::InvalidArgumentError(absl::StrCat(
                       "number ", header.seq,
                       " was used before with other bytes: two clients share a "
                       "session, or a client lost count; open a new session")),
                   wire::Reason::kSeqMismatch});
  }
  options_.counters->duplicates.Add();
  wire::SectionReplyHeader& reply = task->reply.header;
  reply.code = answer.code;
  reply.outcome = answer.outcome;
  reply.reason = answer.reason;
  reply.rows_skipped = answer.rows_skipped;
  reply.lsn = answer.lsn;
  const auto refused_before = [](uint32_t reason) {
    return absl::StrCat("refused before: ",
                        wire::ReasonName(static_cast<wire::Reason>(reason)));
  };
  if (answer.code != 0) task->reply.message = refused_before(answer.reason);
  task->reply.parts = session.PartsOf(header.seq);
  for (wire::PartReply& part : task->reply.parts) {
    if (part.code != 0) part.message = refused_before(part.reason);
  }
  Finish(task);
}

}  // namespace paramo
