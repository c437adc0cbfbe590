// A push on its shard, up to its record. The order of the checks is part of
// the specification (docs/internals/data_path.md): fence, checksum, session,
// sequence, shape, values; then append. What the record does: shard_apply.cc.
#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/limits.h"
#include "common/codec/compressed.h"
#include "paramo/v1/log_record.pb.h"
#include "server/shard/decode.h"
#include "server/shard/push_record.h"
#include "server/shard/shard.h"

namespace paramo {
namespace {

// Not those after which the client sends the same number again.
bool ConsumesNumber(const Refusal& refusal) {
  const absl::Status& status = refusal.status;
  return !absl::IsAborted(status) && !absl::IsResourceExhausted(status) &&
         !absl::IsUnavailable(status) &&
         (!absl::IsDataLoss(status) || refusal.reason == wire::Reason::kStore);
}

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
  tables_.PrefetchTable(task->header().table);
  Refusal refusal = Fence(*task);
  if (refusal.refused()) return Refuse(task, refusal);
  absl::Status crc = wire::CheckCrc(task->data->rope, task->section);
  if (!crc.ok()) return Refuse(task, {crc, wire::Reason::kChecksum});

  const wire::SectionHeader& header = task->header();
  if (!IsNumbered(header)) return HandleFresh(task, nullptr);
  refusal = CheckMember(header.session);
  if (!refusal.refused()) refusal = sessions_.Check(header);
  if (refusal.refused()) return Refuse(task, refusal);
  SessionGate& gate = sessions_.GateOf(header);
  const Session* session = sessions_.Find(header);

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
      return sessions_.Hold(task, gate, options_.clock->Now());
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
                               " was answered long ago; more than ",
                               kSessionWindow, " pushes were in flight")),
                           wire::Reason::kSessionExpired});
  }
}

Refusal Shard::CheckMember(SessionId session) const {
  const JobMember* member = jobs_.MemberOf(session);
  if (member != nullptr ? member->left : sessions_.IsRetired(session)) {
    return {absl::FailedPreconditionError(
                "the worker left its job or was declared dead; join again"),
            wire::Reason::kNotAMember};
  }
  return {};
}

// The pushes that waited for the number before them. Handling one may end the
// session, and its gate with it.
void Shard::TakeHeld(SessionId session) {
  while (SessionGate* gate = sessions_.FindGate(session)) {
    SectionTask* next = sessions_.TakeHeld(*gate);
    if (next == nullptr) return;
    HandleFresh(next, gate);
  }
}

// Clock, shape, dimensions, values. Fills task.keys and task.rows.
Refusal Shard::Validate(SectionTask& task) const {
  const wire::SectionHeader& header = task.header();
  const JobMember* member = jobs_.MemberOf(header.session);
  if (member != nullptr) {
    const Refusal round = jobs_.CheckRound(task, *member->job);
    if (round.refused()) return round;
  }
  if (task.keys.empty() && task.section.keys.size == 0) {
    if (header.end_of_clock() && task.section.values.size == 0) return {};
    return {absl::InvalidArgumentError(
                "no keys; only the end of a clock may be empty"),
            wire::Reason::kKeys};
  }
  const TableShard* table = this->table(header.table);
  if (table == nullptr) return NoTable(header);
  if (header.table_version > table->config().version) {
    return {
        absl::AbortedError(absl::StrCat("table version ", header.table_version,
                                        " has not arrived here yet")),
        wire::Reason::kTableVersion};
  }
  const size_t bytes = task.section.keys.size + task.section.values.size;
  if (bytes > kPushBytesMax) {
    return {absl::ResourceExhaustedError(absl::StrCat(
                "a push of ", bytes, " bytes to one shard; at most ",
                kPushBytesMax, ": send fewer keys at a time")),
            wire::Reason::kTooLarge};
  }
  DecodeError error = DecodeKeys(task, options_.shard_count);
  if (!error.status.ok()) return {error.status, error.reason};
  Refusal extras = CheckExtras(task, *table);
  if (extras.refused()) return extras;
  error = DecodeRows(task, table->config().dim, table->config().SlotFloats());
  if (error.status.ok()) error = CheckValues(task, table->config());
  if (!error.status.ok()) return {error.status, error.reason};
  const absl::Span<const Key> added =
      task.form().has(wire::Form::kDelete) ? absl::Span<Key>() : task.keys;
  absl::Status room = table->CheckRoom(added);
  if (!room.ok()) return {room, wire::Reason::kRows};
  Refusal memory = evictor_.CheckMemory(*table, added);
  if (memory.refused()) return memory;
  return CheckLogRoom(task);
}

// In a round every contribution is computed at the same values: nothing to
// compensate. And a mean of first values is none.
Refusal Shard::CheckExtras(const SectionTask& task,
                           const TableShard& table) const {
  const uint32_t codec = task.header().codec;
  if ((!task.form().plain() || codec == kCodecTopK || codec == kCodecSign ||
       table.config().admit_after > 1) &&
      view_->shards[options_.id].has_old_replica) {
    return {absl::FailedPreconditionError(absl::StrCat(
                "a replica of shard ", options_.id,
                " runs release 0.1.0, which lacks assign, delete, admission, "
                "compression and lr_scale; upgrade every server first")),
            wire::Reason::kUnsupported};
  }
  const DecodeError error = paramo::CheckExtras(task, table.config());
  if (!error.status.ok()) return {error.status, error.reason};
  if (task.form().edits()) {
    if (!task.header().end_of_clock()) return {};
    const JobMember* member = jobs_.MemberOf(task.header().session);
    if (member == nullptr || !member->job->has_rounds()) return {};
    return {absl::InvalidArgumentError(
                "an assign or delete cannot be part of a round; send it "
                "through the table or the cluster instead of the job"),
            wire::Reason::kUnsupported};
  }
  if (!task.header().with_pulled() && !task.header().initial()) return {};
  if (jobs_.Admit(task.header()) != Admission::kAccumulate) return {};
  return {absl::InvalidArgumentError(
              "contributions to this job wait for a round, where nothing is "
              "delayed: push gradients without pulled values, and first values "
              "outside of the job"),
          wire::Reason::kUnsupported};
}

Refusal Shard::CheckLogRoom(const SectionTask& task) const {
  const size_t bytes = task.section.keys.size + task.section.values.size;
  if (absl::Status disk = options_.port->CheckDisk(); !disk.ok()) {
    return {std::move(disk), wire::Reason::kOverloaded};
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
  if (hold_ != nullptr && !hold_->Admits(task->header()) &&
      jobs_.Admit(task->header()) == Admission::kApply) {
    return behind_.Add(LsnWaiters::kUntilCut, task);
  }
  Refusal refusal = Validate(*task);
  if (!refusal.refused()) {
    refusal = HoldRowsOf(task);
    if (task->fetch != 0) return WaitForRows(task);
  }
  if (refusal.refused() && (gate == nullptr || !ConsumesNumber(refusal))) {
    return Refuse(task, refusal);
  }
  wire::SectionHeader& header = task->section.header;
  if (gate != nullptr) gate->Append(header.seq);
  // They wait for the record now; the task may be done when it is appended.
  RunFollowers(std::exchange(task->followers, {}));
  if (refusal.refused()) {
    NoteRefusal(task->reply, refusal);
    return Append(RecordKind::kRefusal,
                  Rope::FromString(EncodeRefusal(header, task->reply.header)),
                  tables_.control_level(), task);
  }
  header.shard = options_.id;
  if (!header.has(wire::kExamples)) header.examples = 1;
  const TableShard* table = this->table(header.table);
  Append(
      RecordKind::kPush, EncodePush(*task),
      table == nullptr ? tables_.control_level() : table->config().durability,
      task);
}

void Shard::AnswerDuplicate(SectionTask* task, const Session& session) {
  const wire::SectionHeader& header = task->header();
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
  if (answer.code != 0) {
    task->reply.message = absl::StrCat(
        "refused before: ",
        wire::ReasonName(static_cast<wire::Reason>(answer.reason)));
  }
  Finish(task);
}

}  // namespace paramo
