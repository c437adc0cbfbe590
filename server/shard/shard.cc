#include "server/shard/shard.h"

#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/limits.h"
#include "server/shard/push_record.h"
#include "server/shard/refusal.h"
#include "server/shard/rounds/closed_round.h"

namespace paramo {

Shard::Shard(const Options& options)
    : options_(options),
      parking_(*options.parked, *options.clock, *options.counters),
      tables_(options.id, *options.counters),
      sessions_(
          {.shard = options.id,
           .refuse = std::bind_front(&Shard::Refuse, this),
           .is_member =
               [this](SessionId session) {
                 const JobMember* member = jobs_.MemberOf(session);
                 return member != nullptr && !member->left;
               },
           .ended_by_promotion = [this] { return config().ended_sessions; }},
          *options.counters),
      jobs_(options.id, {*options.clock, *options.counters, *options.rounds,
                         *options.round_memory, tables_, parking_}),
      replica_(MakeReplica()),
      behind_(options.counters->waiting_for_commit),
      cold_(tables_, parking_, *options.clock, *options.counters,
            options.row_memory, std::bind_front(&Shard::StartFetch, this)),
      evictor_(options.shard_count, options.store, options.row_memory,
               *options.counters),
      expirer_(cold_, std::bind_front(&ShardPort::ReadStore, options.port)),
      limiter_(tables_, options.shard_count, cold_,
               std::bind_front(&ShardPort::ReadStore, options.port)) {}

Shard::~Shard() = default;

void Shard::RunTask(StrandTask* strand_task) {
  SectionTask* task = static_cast<SectionTask*>(strand_task);
  Shard* shard = task->shard;
  if (task->defers_rounds) shard->deferral_ = Deferral::kAlways;
  if (shard->serving_ == Serving::kNothing && shard->IsNamedPrimary() &&
      !shard->replaying()) {
    shard->behind_.Add(LsnWaiters::kUntilServing, task);
  } else if (shard->applied_ < shard->proposed_) {
    shard->behind_.Add(shard->proposed_, task);
  } else {
    shard->Handle(task);
  }
  shard->deferral_ = Deferral::kNever;
  shard->UpdateDirty();
}

void Shard::Handle(SectionTask* task) {
  if (task->is_pull) {
    Pull(task);
  } else {
    Push(task);
  }
}

ShardReport Shard::Report() const {
  ShardReport report;
  report.shard = options_.id;
  report.serving = serving_ != Serving::kNothing;
  report.role = RoleName(replica_->role());
  report.epoch = config().epoch;
  report.history = replica_->history();
  report.lsn = applied_;
  report.last = replaying() ? replay_->end : replica_->last_position();
  report.sessions = sessions_.size();
  for (const auto& [id, table] : tables_) {
    report.rows += table->rows();
    report.resident_rows += table->resident_rows();
    report.dirty_rows += table->dirty_rows();
    report.bytes += table->bytes();
  }
  for (const auto& [id, job] : jobs_) report.parked += job->parked();
  return report;
}

void Shard::RunBehind() {
  while (SectionTask* task = behind_.TakeReady(applied_)) Handle(task);
}

// The record may be applied before the replica returns from Append, and that
// may append the next: so everything is in place before.
void Shard::Append(RecordKind kind, Rope payload, Durability durability,
                   SectionTask* task) {
  if (task != nullptr) waiting_.push_back({appended() + 1, task});
  const bool is_spared = kind == RecordKind::kPush &&
                         durability == Durability::kMemory &&
                         !options_.log_everything;
  const size_t unlogged = is_spared ? RowBytesOf(payload) : 0;
  replica_->Append(kind, std::move(payload), durability, options_.clock->Now(),
                   unlogged);
}

SectionTask* Shard::TakeWaiting(Lsn lsn) {
  if (waiting_.empty() || waiting_.front().lsn != lsn) return nullptr;
  SectionTask* task = waiting_.front().task;
  waiting_.pop_front();
  return task;
}

Refusal Shard::Fence(const SectionTask& task) const {
  const wire::SectionHeader& header = task.header();
  if (stopping_) {
    return {absl::UnavailableError("the server is shutting down"),
            wire::Reason::kShuttingDown};
  }
  if (replaying()) {
    return {absl::UnavailableError(replay_->describe()),
            wire::Reason::kShuttingDown};
  }
  if (serving_ == Serving::kNothing) {
    return {absl::AbortedError(
                absl::StrCat("shard ", options_.id,
                             " is not served here; refresh the shard map")),
            wire::Reason::kWrongShard};
  }
  if (!task.is_pull && serving_ != Serving::kAll) {
    return {absl::UnavailableError(absl::StrCat(
                "shard ", options_.id, " has ", config().in_sync.size(),
                " in-sync replicas, pushes need ", config().min_insync)),
            wire::Reason::kReplicas};
  }
  // Within a term replicas join and leave, and nothing else changes.
  if (header.has(wire::kEpoch) &&
      (header.epoch < config().term || header.epoch > config().epoch)) {
    return {absl::AbortedError(absl::StrCat(
                "shard ", options_.id, " is at epoch ", config().epoch,
                ", the request at ", header.epoch, "; refresh the shard map")),
            wire::Reason::kWrongEpoch};
  }
  if (header.has(wire::kHistory) && header.history != config().history) {
    return {absl::AbortedError(
                absl::StrCat("shard ", options_.id,
                             " has another history; refresh the shard map")),
            wire::Reason::kWrongHistory};
  }
  return {};
}

void Shard::Finish(SectionTask* task) {
  wire::SectionReplyHeader& reply = task->reply.header;
  reply.shard = options_.id;
  reply.epoch = config().epoch;
  reply.history = config().history;
  reply.replicas = replica_->replicas();
  if (const JobMember* member = jobs_.MemberOf(task->header().session)) {
    reply.clock = member->job->policy().VisibleClock();
  }
  TableShard* table = tables_.Find(task->header().table);
  if (table != nullptr) {
    reply.table_version = table->config().version;
  }
  task->ReleaseRows();
  RunFollowers(std::exchange(task->followers, {}));
  task->done(task);
}

void Shard::RunFollowers(const std::vector<SectionTask*>& pulls) {
  for (SectionTask* pull : pulls) strand_.Post(pull);
}

void Shard::NoteRefusal(wire::SectionReply& reply, const Refusal& refusal) {
  WriteRefusal(refusal.status, refusal.reason, *options_.counters, reply);
}

void Shard::RefusePart(SectionTask* task, const TablePart& part,
                       const Refusal& refusal) {
  task->reply.parts.clear();
  if (task->header().is_bundle()) NamePart(*task, part, refusal);
  NoteRefusal(task->reply, refusal);
  Finish(task);
}

void Shard::Refuse(SectionTask* task, const Refusal& refusal) {
  task->reply.parts.clear();
  NoteRefusal(task->reply, refusal);
  Finish(task);
}

void Shard::RefuseAll(const std::vector<SectionTask*>& tasks,
                      const Refusal& refusal) {
  for (SectionTask* task : tasks) Refuse(task, refusal);
}

}  // namespace paramo
