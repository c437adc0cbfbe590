#include "server/shard/shard.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/limits.h"
#include "common/mem/prefetch.h"
#include "server/shard/push_record.h"
#include "server/shard/refusal.h"

namespace paramo {
namespace {

template <typename T>
[[gnu::always_inline]] inline void PrefetchObject(const T& object) {
  constexpr size_t kStep = 1024;  // the most that Prefetch takes
  for (size_t at = 0; at < sizeof(T); at += kStep) {
    Prefetch(reinterpret_cast<const char*>(&object) + at, sizeof(T) - at);
  }
}

}  // namespace

Shard::Shard(const Options& options)
    : options_(options),
      parking_(*options.parked, *options.clock, *options.counters),
      state_({.shard = options.id,
              .clock = *options.clock,
              .calendar = *options.calendar,
              .counters = *options.counters,
              .rounds = *options.rounds,
              .round_memory = *options.round_memory,
              .parking = parking_,
              .refuse = std::bind_front(&Shard::Refuse, this),
              .ended_by_promotion = [this] { return config().ended_sessions; },
              .before_drop =
                  std::bind_front(&RowResidency::BeforeDrop, &residency_)}),
      behind_(options.counters->waiting_for_commit),
      checkpoints_(
          {.shard = options.id,
           .clock = *options.clock,
           .port = *options.port,
           .state = state_,
           .flush = flush_,
           .replica = [this]() -> Replica& { return *replica_; },
           .replace_state = std::bind_front(&Shard::ReplaceState, this),
           .on_change = [this] { UpdateDirty(); }}),
      residency_(
          state_,
          {.shard_count = options.shard_count,
           .clock = *options.clock,
           .counters = *options.counters,
           .store = options.store,
           .memory = options.row_memory,
           .port = *options.port,
           .strand = strand_,
           .parking = parking_,
           .checkpoints = checkpoints_,
           .refuse = std::bind_front(&Shard::Refuse, this),
           .is_stopped = [this] { return replica_->role() == Role::kStopped; },
           .resume_records =
               [this] {
                 replica_->Resume();
                 RunBehind();
               },
           .resume_request =
               [this](SectionTask* task) {
                 task->is_pull ? Gather(task) : Push(task);
               },
           .on_change = [this] { UpdateDirty(); }}) {
  MakeReplica();
}

Shard::~Shard() = default;

void Shard::RunTask(StrandTask* strand_task) {
  SectionTask* task = static_cast<SectionTask*>(strand_task);
  Shard* shard = task->shard;
  if (task->defers_rounds) shard->deferral_ = Deferral::kAlways;
  if (shard->serving_ == Serving::kNothing && shard->IsNamedPrimary() &&
      !shard->replaying()) {
    shard->behind_.Add(LsnWaiters::kUntilServing, task);
  } else if (shard->applied() < shard->proposed_) {
    shard->behind_.Add(shard->proposed_, task);
  } else {
    shard->Handle(task);
  }
  shard->deferral_ = Deferral::kNever;
  shard->UpdateDirty();
}

// A task reads a few fields from all over a shard and its replica, after rows
// have taken their place in the cache. This lets those misses overlap.
void Shard::PrefetchFields() const { PrefetchObject(*this); }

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
  report.lsn = applied();
  report.last = replaying() ? replay_->end : replica_->last_position();
  report.sessions = state_.sessions().size();
  for (const auto& [id, table] : tables()) {
    report.rows += table->rows();
    report.resident_rows += table->resident_rows();
    report.dirty_rows += table->dirty_rows();
    report.bytes += table->bytes();
  }
  for (const auto& [id, job] : jobs()) report.parked += job->parked();
  return report;
}

void Shard::RunBehind() {
  while (SectionTask* task = behind_.TakeReady(applied())) Handle(task);
}

// The record may be applied before the replica returns from Append, and that
// may append the next: so everything is in place before.
void Shard::Append(RecordKind kind, Rope payload, Durability durability,
                   SectionTask* task) {
  if (task != nullptr) waiting_.push_back({appended() + 1, task});
  // Only the payload says which parts were rejected, and so whether the push
  // ends a step.
  const bool has_rejections =
      task != nullptr && std::ranges::any_of(task->parts, &TablePart::rejected);
  const bool is_spared = kind == RecordKind::kPush &&
                         durability == Durability::kMemory &&
                         !options_.log_everything && !has_rejections;
  const size_t unlogged = is_spared ? RowBytesOf(payload) : 0;
  replica_->Append(kind, std::move(payload), durability, options_.clock->Now(),
                   unlogged);
}

SectionTask* Shard::WaitingFor(Lsn lsn) const {
  if (waiting_.empty() || waiting_[0].lsn != lsn) return nullptr;
  return waiting_[0].task;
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
  if (const JobMember* member = jobs().MemberOf(task->header().session)) {
    reply.clock = member->job->policy().VisibleClock();
  }
  if (const TableConfig* table = tables().ConfigOf(task->header().table)) {
    reply.table_version = table->version;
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
  reply.header.is_quota_full = refusal.is_quota_full;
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
