#include "server/shard/replicated_state.h"

#include <algorithm>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/status.h"
#include "paramo/v1/log_record.pb.h"
#include "paramo/v1/shard_state.pb.h"
#include "server/shard/push_record.h"
#include "server/shard/rounds/closed_round.h"
#include "server/shard/sessions/membership.h"
#include "server/shard/table_follower.h"

namespace paramo {
namespace {

constexpr uint32_t kStateFormat = 2;

template <typename Proto>
absl::Status Parse(const Record& record, Proto& proto) {
  if (proto.ParseFromString(record.payload.Flatten())) return absl::OkStatus();
  return absl::DataLossError("the record's payload cannot be read");
}

// The stamp depends only on the record and on replicated state.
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
                    std::span<PushedPart> parts, const JobMember* membership,
                    Lsn lsn, ShardTables& tables) {
  absl::InlinedVector<RowLookup, 64> lookups;
  lookups.reserve(parts.size());
  // Other shards have used the cache while the record waited for its commit.
  for (const PushedPart& pushed : parts) pushed.table->PrefetchFields();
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

ReplicatedState::ReplicatedState(Options options)
    : options_(std::move(options)),
      tables_(options_.shard, options_.calendar, options_.counters),
      sessions_({.shard = options_.shard,
                 .refuse = options_.refuse,
                 .is_member =
                     [this](SessionId session) {
                       const JobMember* member = jobs_.MemberOf(session);
                       return member != nullptr && !member->left;
                     },
                 .ended_by_promotion = options_.ended_by_promotion},
                options_.counters),
      jobs_(options_.shard,
            {options_.clock, options_.counters, options_.rounds,
             options_.round_memory, tables_, options_.parking}) {}

ReplicatedState::~ReplicatedState() = default;

absl::Status ReplicatedState::Apply(const Record& record, SectionTask* task,
                                    Changes& changes) {
  PARAMO_CHECK(record.lsn() == applied() + 1);  // the replica keeps the order
  FinishRound();
  applied_ = {record.lsn(), record.header.crc32c, record.header.epoch};
  history_ = record.header.history;
  switch (record.kind()) {
    case RecordKind::kPush:
      return ApplyPush(record, task, changes);
    case RecordKind::kRefusal:
      // The rest of the response was filled when the push was refused.
      if (task != nullptr) task->reply.header.lsn = record.lsn();
      return ApplyRefusal(record, changes);
    case RecordKind::kCatalogue:
      return ApplyCatalogue(record, changes);
    case RecordKind::kMembership:
      return ApplyMembership(record, changes);
    case RecordKind::kRoundClose:
      return ApplyRoundClose(record, changes);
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

absl::Status ReplicatedState::ApplyPush(const Record& record, SectionTask* task,
                                        Changes& changes) {
  SectionTask replayed(nullptr);  // used on a backup and in a replay
  if (task == nullptr) {
    PARAMO_RETURN_IF_ERROR(DecodePush(record.payload, tables_, replayed));
  }
  SectionTask& push = task == nullptr ? replayed : *task;
  const wire::SectionHeader& header = push.header();
  PARAMO_ASSIGN_OR_RETURN(Session * session, SessionOf(header));
  const JobMember* membership = jobs_.MemberOf(header.session);
  const bool numbered = header.session != kNoSession && header.seq != 0;

  wire::SectionReplyHeader& reply = push.reply.header;
  reply.lsn = record.header.lsn;
  const bool is_void = numbered && session == nullptr;
  const wire::Outcome outcome =
      is_void ? wire::Outcome::kDropped : ApplyGradient(push, membership);
  reply.outcome = static_cast<uint32_t>(outcome);
  if (is_void && header.session <= sessions_.expired()) {
    const Refusal expired = sessions_.ExpiredRefusal(header.session);
    WriteRefusal(expired.status, expired.reason, options_.counters, push.reply);
  }
  if (membership != nullptr || session != nullptr) {
    WrittenTables& written =
        membership != nullptr ? membership->job->written() : session->written();
    for (const TablePart& part : push.parts) {
      if (!part.keys.empty()) written.Add(part.table(), tables_);
    }
  }
  if (session != nullptr) {
    session->Record(header.seq, {.hash_low = header.payload_hash_low,
                                 .hash_high = header.payload_hash_high,
                                 .outcome = reply.outcome,
                                 .rows_skipped = reply.rows_skipped,
                                 .lsn = reply.lsn});
    session->RecordParts(header.seq, push.reply.parts);
  }
  // A worker that has left ends no step, because a successor may have its rank.
  if (membership != nullptr && !membership->left && push.ends_step()) {
    membership->job->EndStep(membership->worker, header, outcome);
    changes.job = membership->job;
  }
  if (numbered) changes.push = header;
  return absl::OkStatus();
}

// Returns the push's session, which its first push creates. The result is null
// if the push has no sequence number, or if the session was fenced or left its
// job after the append. In the latter cases the push has no effect.
absl::StatusOr<Session*> ReplicatedState::SessionOf(
    const wire::SectionHeader& header) {
  if (header.session == kNoSession || header.seq == 0) return nullptr;
  const JobMember* member = jobs_.MemberOf(header.session);
  if (member != nullptr && member->left) return nullptr;
  return sessions_.Open(header);
}

wire::Outcome ReplicatedState::ApplyGradient(SectionTask& task,
                                             const JobMember* membership) {
  const wire::SectionHeader& header = task.header();
  const Admission admission = jobs_.Admit(header);
  absl::InlinedVector<PushedPart, 64> taken;
  taken.reserve(task.parts.size());
  for (const TablePart& part : task.parts) {
    // A push that only ends a step has no rows.
    if (part.keys.empty() || part.rejected()) continue;
    if (TableShard* table = tables_.TableOf(task, part)) {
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
          ApplyParts(header, std::span(taken), membership, applied(), tables_);
      return wire::Outcome::kApplied;
    case Admission::kAccumulate:
      membership->job->Accumulate(membership->worker, task);
      return wire::Outcome::kAccumulated;
    case Admission::kDrop:
    case Admission::kNotAMember:
      options_.counters.contributions_late.Add();
      return wire::Outcome::kDropped;
  }
  return wire::Outcome::kNone;
}

absl::Status ReplicatedState::ApplyRefusal(const Record& record,
                                           Changes& changes) {
  v1::RefusalRecord proto;
  PARAMO_RETURN_IF_ERROR(Parse(record, proto));
  wire::SectionHeader& header = changes.push.emplace();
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
  return absl::OkStatus();
}

absl::Status ReplicatedState::ApplySession(const Record& record) {
  v1::SessionRecord proto;
  PARAMO_RETURN_IF_ERROR(Parse(record, proto));
  if (proto.has_released()) {
    sessions_.Release(EndedSessionsOf(proto.released()));
  } else {
    sessions_.EndUpTo(proto.ended());
  }
  return absl::OkStatus();
}

absl::Status ReplicatedState::ApplyCatalogue(const Record& record,
                                             Changes& changes) {
  v1::CatalogueRecord proto;
  PARAMO_RETURN_IF_ERROR(Parse(record, proto));
  if (proto.dropped() != 0) {
    if (const TableShard* table = tables_.Find(proto.dropped())) {
      options_.before_drop(*table);
    }
    tables_.Drop(proto.dropped(), record.lsn());
    changes.table = proto.dropped();
  } else {
    PARAMO_ASSIGN_OR_RETURN(auto config, MakeTableConfig(proto.table()));
    tables_.Put(*config, record.lsn());
    changes.table = config->id;
  }
  return absl::OkStatus();
}

absl::Status ReplicatedState::ApplyMembership(const Record& record,
                                              Changes& changes) {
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
  changes.job = &jobs_.ApplyMembers(view);
  for (const SessionId session : proto.removed()) {
    const auto member = jobs_.RemoveMember(*changes.job, session);
    // A stored job may have members whose requests lack that epoch.
    if (member && member->session_epoch != kMemberSessionEpoch) {
      sessions_.Retire(session);
    }
  }
  return absl::OkStatus();
}

absl::Status ReplicatedState::ApplyRoundClose(const Record& record,
                                              Changes& changes) {
  v1::RoundCloseRecord proto;
  PARAMO_RETURN_IF_ERROR(Parse(record, proto));
  ShardJob* job = jobs_.Find(proto.job());
  if (job == nullptr || job->policy().open_round() != proto.round()) {
    return absl::DataLossError(absl::StrCat("round ", proto.round(), " of job ",
                                            proto.job(), " is not open here"));
  }
  PARAMO_ASSIGN_OR_RETURN(unfinished_, job->CloseRound(record.lsn()));
  if (unfinished_) tables_.SetRoundFinisher([this] { FinishRound(); });
  changes.job = job;
  return absl::OkStatus();
}

void ReplicatedState::DeferRound() {
  if (unfinished_ == nullptr || !unfinished_->may_wait()) return FinishRound();
  hints_.SetUnfinished(true);
}

void ReplicatedState::FinishRound() {
  if (unfinished_ == nullptr) return;
  hints_.SetUnfinished(false);
  tables_.SetRoundFinisher(nullptr);
  std::exchange(unfinished_, nullptr)->Finish();
}

std::string ReplicatedState::Save(Epoch epoch) const {
  v1::ShardState proto;
  proto.set_format(kStateFormat);
  proto.set_shard(options_.shard);
  proto.set_epoch(epoch);
  proto.set_history(history_);
  proto.set_lsn(applied_.lsn);
  proto.set_crc(applied_.crc);
  proto.set_record_epoch(applied_.epoch);
  sessions_.Save(proto);
  jobs_.Save(proto);
  std::string state = proto.SerializeAsString();
  for (const auto& [id, table] : tables_) {
    AppendTableField(v1::ShardState::kTablesFieldNumber, table->config(),
                     state);
  }
  return state;
}

absl::Status ReplicatedState::Check(const v1::ShardState& saved) const {
  if (saved.format() == kStateFormat && saved.shard() == options_.shard) {
    return absl::OkStatus();
  }
  return absl::DataLossError(
      absl::StrCat("state of shard ", options_.shard, " has format ",
                   saved.format(), " (this build reads ", kStateFormat,
                   ") and says it is of shard ", saved.shard()));
}

absl::Status ReplicatedState::Replace(const v1::ShardState& saved,
                                      Tables tables) {
  tables_.Reset(std::move(tables));
  tables_.NoteStoredDeletion(saved.newest_deletion());
  applied_ = {saved.lsn(), saved.crc(), saved.record_epoch()};
  history_ = saved.history();
  sessions_.Restore(saved);
  return jobs_.Restore(saved);
}

std::optional<uint64_t> ReplicatedState::Checksum() {
  if (rows_are_ahead()) return std::nullopt;
  const std::optional<uint64_t> rows = tables_.Checksum();
  if (!rows) return std::nullopt;
  return *rows + sessions_.Checksum() + jobs_.Checksum();
}

Refusal ReplicatedState::CheckMember(const wire::SectionHeader& header,
                                     const ClusterView& view) const {
  const JobMember* member = jobs_.MemberOf(header.session);
  if (member != nullptr ? member->left
                        : sessions_.IsRetired(header.session) ||
                              IsFromRemovedMember(header, view)) {
    return {absl::FailedPreconditionError(
                "the worker left its job or was declared dead; join again"),
            wire::Reason::kNotAMember};
  }
  return {};
}

}  // namespace paramo
