// What a committed record does. The same on every replica and in a replay of
// the log: nothing here may look at the clock, at who serves, or at anything
// that did not come by a record, but to answer who waits.
#include <algorithm>
#include <functional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/fault_point.h"
#include "common/base/status.h"
#include "paramo/v1/log_record.pb.h"
#include "server/shard/push_record.h"
#include "server/shard/rounds/closed_round.h"
#include "server/shard/shard.h"

namespace paramo {
namespace {

template <typename Proto>
absl::Status Parse(const Record& record, Proto& proto) {
  if (proto.ParseFromString(record.payload.Flatten())) return absl::OkStatus();
  return absl::DataLossError("the record's payload cannot be read");
}

// From the section's header and from membership and clocks, which change only
// by applied records: the same on every replica.
PushStamp StampOf(const wire::SectionHeader& header, const TablePart& part,
                  const TableShard& table, const JobMember* membership,
                  Lsn lsn) {
  PushStamp stamp;
  stamp.lsn = lsn;
  stamp.clock = header.clock;
  stamp.with_pulled = part.with_pulled();
  stamp.initial = part.initial();
  stamp.codec = part.codec;
  stamp.lr_scale = part.lr_scale;
  stamp.form = part.form();
  if (table.config().staleness_scaling && membership != nullptr) {
    const WorkerClock fastest = membership->job->policy().FastestClock();
    stamp.staleness = fastest > header.clock ? fastest - header.clock : 0;
  }
  return stamp;
}

struct PushedPart {
  const TablePart* part;
  TableShard* table;
  bool distinct = false;  // gradients with strictly ascending keys
};

// Returns the number of skipped rows.
uint32_t ApplyParts(const wire::SectionHeader& header,
                    absl::Span<PushedPart> parts, const JobMember* membership,
                    Lsn lsn, ShardTables& tables) {
  absl::InlinedVector<RowLookup, 64> lookups;
  lookups.reserve(parts.size());
  for (auto& [part, table, distinct] : parts) {
    distinct = !part->form().edits() &&
               std::ranges::adjacent_find(part->keys, std::greater_equal()) ==
                   part->keys.end();
    if (distinct) lookups.push_back(table->ToUpdate(part->keys));
  }
  RowFinder finder(lookups);
  ShardTables::Update update(tables);
  for (const auto& [part, table, distinct] : parts) {
    update.Apply(*table, part->keys, part->rows.data(),
                 StampOf(header, *part, *table, membership, lsn),
                 distinct ? &finder : nullptr);
  }
  return update.rows_skipped();
}

}  // namespace

void Shard::Apply(const Record& record) {
  const Lsn lsn = record.header.lsn;
  PARAMO_CHECK(lsn == applied_ + 1);  // the replica keeps the order
  FinishRound();
  applied_ = lsn;
  flush_.RecordApplied(LoggedBytes(record.header));
  applied_header_ = record.header;
  SectionTask* task = TakeWaiting(lsn);
  // Reading the clock for every record would show in small pushes. A
  // ClosedRound measures its own time.
  constexpr Lsn kTimedEvery = 17;
  const bool timed =
      lsn % kTimedEvery == 0 && record.kind() != RecordKind::kRoundClose;
  const absl::Duration began = timed ? options_.clock->Now() : absl::Duration();
  absl::Status applied = ApplyRecord(record, task);
  if (timed) {
    options_.counters->replay_work_ns.fetch_add(
        kTimedEvery * absl::ToInt64Nanoseconds(options_.clock->Now() - began),
        std::memory_order_relaxed);
  }
  cold_.ReleaseRecord();
  evictor_.NoteGrowth();
  if (applied.ok()) return;
  replica_->Stop(
      Annotate(applied, absl::StrCat("shard ", options_.id, ", record ", lsn)));
}

absl::Status Shard::ApplyRecord(const Record& record, SectionTask* task) {
  switch (record.kind()) {
    case RecordKind::kPush:
      return ApplyPush(record, task);
    case RecordKind::kRefusal:
      return ApplyRefusal(record, task);
    case RecordKind::kCatalogue:
      return ApplyCatalogue(record);
    case RecordKind::kMembership:
      return ApplyMembership(record);
    case RecordKind::kRoundClose:
      return ApplyRoundClose(record);
    case RecordKind::kSession:
      return ApplySession(record);
    case RecordKind::kNoOp:
    case RecordKind::kLoss:
      return absl::OkStatus();
    default:
      return absl::DataLossError(absl::StrCat(
          "a record of kind ", record.header.kind,
          ", which this build does not know: use the build that wrote it"));
  }
}

// ---- Pushes -----------------------------------------------------------------

absl::Status Shard::Decode(const Record& record, SectionTask& push) const {
  return DecodePush(record.payload, tables_, push);
}

absl::Status Shard::ApplyPush(const Record& record, SectionTask* task) {
  if (task != nullptr) FaultPoint("server.push.committed");
  SectionTask replayed(nullptr);  // stands in where nobody waits
  if (task == nullptr) PARAMO_RETURN_IF_ERROR(Decode(record, replayed));
  SectionTask& push = task == nullptr ? replayed : *task;
  const wire::SectionHeader header = push.header();  // goes with Finish
  PARAMO_ASSIGN_OR_RETURN(Session * session, SessionOf(header));
  const JobMember* membership = jobs_.MemberOf(header.session);
  const bool numbered = header.session != kNoSession && header.seq != 0;

  wire::SectionReplyHeader& reply = push.reply.header;
  reply.lsn = record.header.lsn;
  const wire::Outcome outcome =
      numbered && session == nullptr
          ? wire::Outcome::kDropped  // fenced, or gone from its job, meanwhile
          : ApplyGradient(push, membership, record.header.lsn);
  reply.outcome = static_cast<uint32_t>(outcome);
  if (numbered && session == nullptr && header.session <= sessions_.expired()) {
    NoteRefusal(push.reply, sessions_.ExpiredRefusal(header.session));
  }
  if (session != nullptr) {
    session->Record(header.seq, {.hash_low = header.payload_hash_low,
                                 .hash_high = header.payload_hash_high,
                                 .outcome = reply.outcome,
                                 .rows_skipped = reply.rows_skipped,
                                 .lsn = reply.lsn});
    session->RecordParts(header.seq, push.reply.parts);
  }
  // Of one that has left, the successor may have the worker's place already.
  // The mark belongs to the last part, as if each had a section of its own.
  const bool ends_step = membership != nullptr && !membership->left &&
                         header.end_of_clock() &&
                         (push.parts.empty() || !push.parts.back().rejected());
  if (ends_step) membership->job->EndStep(membership->worker, header, outcome);
  if (task != nullptr) {
    FaultPoint("server.push.applied");
    Finish(task);
  }
  if (numbered) Settle(header);
  if (ends_step) {
    CloseCompleteRounds(*membership->job);
    AnswerParked(*membership->job);  // ssp: the slowest may have moved
  }
  return absl::OkStatus();
}

// The session that the push counts in, made by its first one. Null when there
// is none: the push has no number, or its session was fenced by a newer
// incarnation or left its job between append and apply; such a push is void.
absl::StatusOr<Session*> Shard::SessionOf(const wire::SectionHeader& header) {
  if (header.session == kNoSession || header.seq == 0) return nullptr;
  const JobMember* member = jobs_.MemberOf(header.session);
  if (member != nullptr && member->left) return nullptr;
  return sessions_.Open(header);
}

wire::Outcome Shard::ApplyGradient(SectionTask& task,
                                   const JobMember* membership, Lsn lsn) {
  const wire::SectionHeader& header = task.header();
  const Admission admission = jobs_.Admit(header);
  absl::InlinedVector<PushedPart, 64> taken;
  taken.reserve(task.parts.size());
  for (const TablePart& part : task.parts) {
    // A push that only ends a step has no rows.
    if (part.keys.empty() || part.rejected()) continue;
    if (TableShard* table = tables_.Find(part.table())) {
      taken.push_back({&part, table});
    } else if (header.is_bundle()) {
      NamePart(task, part, {});
    } else {
      return wire::Outcome::kDropped;
    }
  }
  switch (admission) {
    case Admission::kApply:
      task.reply.header.rows_skipped +=
          ApplyParts(header, absl::MakeSpan(taken), membership, lsn, tables_);
      return wire::Outcome::kApplied;
    case Admission::kAccumulate:
      membership->job->Accumulate(membership->worker, task);
      return wire::Outcome::kAccumulated;
    case Admission::kDrop:
    case Admission::kNotAMember:
      options_.counters->contributions_late.Add();
      return wire::Outcome::kDropped;
  }
  return wire::Outcome::kNone;
}

// Answers who asked again for a number that is settled now.
void Shard::Settle(const wire::SectionHeader& header) {
  SectionTask* attached = sessions_.Settle(header);
  if (attached == nullptr) return;
  if (const Session* session = sessions_.Find(header)) {
    AnswerDuplicate(attached, *session);
  } else {
    Refuse(attached, {absl::FailedPreconditionError(
                          "the session was fenced or its worker left its job"),
                      wire::Reason::kSessionFenced});
  }
}

absl::Status Shard::ApplyRefusal(const Record& record, SectionTask* task) {
  v1::RefusalRecord proto;
  PARAMO_RETURN_IF_ERROR(Parse(record, proto));
  wire::SectionHeader header;
  header.session = proto.session();
  header.session_epoch = proto.session_epoch();
  header.seq = proto.seq();
  header.colour = proto.colour();
  PARAMO_ASSIGN_OR_RETURN(Session * session, SessionOf(header));
  if (session != nullptr) {
    session->Record(header.seq, {.hash_low = proto.payload_hash_low(),
                                 .hash_high = proto.payload_hash_high(),
                                 .code = proto.code(),
                                 .reason = proto.reason(),
                                 .lsn = record.header.lsn});
  }
  if (task != nullptr) {
    task->reply.header.lsn = record.header.lsn;
    Finish(task);  // code, reason and words are there since the refusal
  }
  Settle(header);
  return absl::OkStatus();
}

absl::Status Shard::ApplySession(const Record& record) {
  v1::SessionRecord proto;
  PARAMO_RETURN_IF_ERROR(Parse(record, proto));
  sessions_.EndUpTo(proto.ended());
  return absl::OkStatus();
}

// ---- Tables -----------------------------------------------------------------

absl::Status Shard::ApplyCatalogue(const Record& record) {
  v1::CatalogueRecord proto;
  PARAMO_RETURN_IF_ERROR(Parse(record, proto));
  if (proto.dropped() != 0) {
    if (const TableShard* table = tables_.Find(proto.dropped())) {
      evictor_.Forget(tables_, *table);
    }
    tables_.Drop(proto.dropped(), record.lsn());
    limiter_.Track(proto.dropped());
  } else {
    PARAMO_ASSIGN_OR_RETURN(auto config, MakeTableConfig(proto.table()));
    tables_.Put(*config, record.lsn());
    if (serving()) limiter_.Track(config->id);
    evictor_.Track(tables_, *tables_.Find(config->id));
  }
  const TableConfig* known =
      view_ ? view_->FindTable(proto.table().id()) : nullptr;
  if (known != nullptr) tables_.Share(*known);
  return absl::OkStatus();
}

// ---- Jobs -------------------------------------------------------------------

absl::Status Shard::ApplyMembership(const Record& record) {
  v1::MembershipRecord proto;
  PARAMO_RETURN_IF_ERROR(Parse(record, proto));
  if (proto.forget()) {
    if (ShardJob* job = jobs_.Find(proto.job())) {
      for (const auto& [session, member] : job->members()) {
        sessions_.Retire(session);
      }
      jobs_.Forget(*job);
    }
    return absl::OkStatus();
  }
  JobView view;
  view.id = proto.job();
  view.name = proto.job_name();
  view.gathering = proto.gathering();
  PARAMO_ASSIGN_OR_RETURN(view.sync, SyncSpecOf(proto.sync()));
  for (const v1::Member& member : proto.members()) {
    view.members.push_back(MemberViewOf(member));
    if (!member.left()) continue;
    sessions_.End(member.session(),
                  {absl::FailedPreconditionError("the worker left its job"),
                   wire::Reason::kNotAMember});
  }
  ShardJob& job = jobs_.ApplyMembers(view);
  RefuseDeparted(job);
  AnswerParked(job);
  CloseCompleteRounds(job);
  return absl::OkStatus();
}

absl::Status Shard::ApplyRoundClose(const Record& record) {
  v1::RoundCloseRecord proto;
  PARAMO_RETURN_IF_ERROR(Parse(record, proto));
  ShardJob* job = jobs_.Find(proto.job());
  if (job == nullptr || job->policy().open_round() != proto.round()) {
    return absl::DataLossError(absl::StrCat("round ", proto.round(), " of job ",
                                            proto.job(), " is not open here"));
  }
  if (serving()) FaultPoint("server.round.committed");
  PARAMO_ASSIGN_OR_RETURN(unfinished_, job->CloseRound(record.lsn()));
  // Rows that were loaded for the record overdraw the budget, and its ticket
  // covers them only while it is applied.
  if (unfinished_ != nullptr && unfinished_->may_wait() &&
      !cold_.loading_record()) {
    hints_.SetUnfinished(true);
  } else {
    FinishRound();
  }
  if (serving()) FaultPoint("server.round.closed");
  const bool pulls_waited = AnswerParked(*job);
  if (deferral_ == Deferral::kNever ||
      (deferral_ == Deferral::kIfPullsWait && !pulls_waited)) {
    FinishRound();
  }
  CloseCompleteRounds(*job);
  return absl::OkStatus();
}

void Shard::FinishRound() {
  if (unfinished_ == nullptr) return;
  hints_.SetUnfinished(false);
  std::exchange(unfinished_, nullptr)->Finish();
}

}  // namespace paramo
