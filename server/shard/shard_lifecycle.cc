// What happens to a shard besides pushes and pulls: configuration, tables,
// members, deadlines, the end. Everything that rows depend on becomes a record
// first, and takes effect when that record is applied (shard_apply.cc).
#include <algorithm>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/log_record.pb.h"
#include "server/shard/push_record.h"
#include "server/shard/rounds/round_durability.h"
#include "server/shard/holds.h"
#include "server/shard/sessions/membership.h"
#include "server/shard/shard.h"

namespace paramo {

void Shard::ApplyView(std::shared_ptr<const ClusterView> view) {
  view_ = std::move(view);
  if (replaying()) return UpdateDirty();  // FinishReplay looks again
  // What is being deleted is nobody's base any more, not even if it is named.
  if (checkpoints_.wiping()) return;  // Wiped looks again
  const ShardConfig& next = view_->shards[options_.id].config;
  // Promoted unsafely all the same, it begins empty.
  if (checkpoints_.rows_lost() && applied() == 0 &&
      next.base == options_.self && next.history != replica_->history()) {
    return OnVoid();
  }
  follower_.Share(*view_);
  replica_->Configure(next, options_.clock->Now());
  if (serving_ == Serving::kNothing && !IsNamedPrimary()) StepDown();
  ProposeChanges();
  RunBehind();
  UpdateDirty();
}

// A request that comes before the takeover is complete waits for it. In another
// life this server may have been primary.
bool Shard::IsNamedPrimary() const {
  if (view_ == nullptr || stopping_ || replica_->role() == Role::kStopped) {
    return false;
  }
  const ShardConfig& config = view_->shards[options_.id].config;
  return config.primary == options_.self.server &&
         std::find(config.in_sync.begin(), config.in_sync.end(),
                   options_.self) != config.in_sync.end();
}

// Tables and members that the coordinator knows and the shard does not yet.
void Shard::ProposeChanges() {
  if (serving_ == Serving::kNothing || view_ == nullptr) return;
  ProposeEndOfSessions(view_->shards[options_.id].config);
  for (std::string& record : follower_.PlanRecords(*view_)) {
    Propose(RecordKind::kCatalogue, std::move(record));
  }
  for (const JobView& job : view_->jobs) ProposeMembers(job);
  RetireJobs();
  ProposeRelease();
}

// A takeover is complete: everything in the log is applied.
void Shard::OnServing(Serving serving) {
  const Serving before = std::exchange(serving_, serving);
  if (serving == Serving::kNothing) return StepDown();
  if (before != Serving::kNothing) return;
  residency_.StartDeleting();
  follower_.Reset();
  ProposeChanges();
  for (auto& [id, job] : jobs()) CloseCompleteRounds(*job);
  const auto is_early = [](Lsn lsn, const SectionTask&) {
    return lsn == LsnWaiters::kUntilServing;
  };
  for (SectionTask* task : behind_.TakeIf(is_early)) strand_.Post(task);
}

// Whoever waits must ask the next primary. What became of appended pushes is
// not known here: their numbers tell it there.
void Shard::StepDown() {
  FailWaiting({absl::AbortedError("another server serves the shard now; "
                                  "refresh the shard map"),
               wire::Reason::kWrongEpoch});
  for (Ring<Waiting> waiting = std::exchange(waiting_, {}); !waiting.empty();
       waiting.pop_front()) {
    Refuse(waiting.front().task,
           {absl::UnavailableError("the shard's primary changed before the "
                                   "push was committed; whether it was "
                                   "applied is unknown: send it again"),
            wire::Reason::kWrongEpoch});
  }
  state_.sessions().DropGates();
  proposed_ = 0;
  expiring_ = 0;
  residency_.StopDeleting();
  for (auto& [id, job] : jobs()) job->StepDown();
}

// Only appended records are void, and nothing here knows of those.
void Shard::OnTruncated(Lsn /*lsn*/) {}

void Shard::OnStopped(const absl::Status& status) {
  LogError(
      "shard %d has stopped on this server: %s; start the server again to "
      "have it made anew from another replica",
      options_.id, ToString(status));
  if (const auto replay = std::exchange(replay_, std::nullopt)) {
    replay->on_idle();
  }
  // What is there is whole again after a restart.
  if (absl::IsFailedPrecondition(status)) return;
  options_.port->NoteStopped();
}

// A record may be proposed twice when views follow each other quickly; the
// second changes nothing.
void Shard::Propose(RecordKind kind, std::string payload) {
  // The first `synced` table must survive a power loss from its creation on.
  const Durability level = kind == RecordKind::kCatalogue
                               ? Durability::kSynced
                               : tables().control_level();
  for (auto& [id, job] : jobs()) job->ForgetExpectedEnds();  // rule 5.7
  proposed_ = appended() + 1;
  Append(kind, Rope::FromString(std::move(payload)), level);
}

// The bound is of a session that nobody has: below it, all are of before.
void Shard::ProposeEndOfSessions(const ShardConfig& config) {
  if (config.ended_sessions <= state_.sessions().expired()) return;
  v1::SessionRecord record;
  record.set_ended(config.ended_sessions);
  Propose(RecordKind::kSession, record.SerializeAsString());
}

void Shard::ProposeRelease() {
  if (!state_.sessions().WouldRelease(view_->ended_sessions)) return;
  v1::SessionRecord record;
  ToProto(view_->ended_sessions, *record.mutable_released());
  Propose(RecordKind::kSession, record.SerializeAsString());
}

// Answers are kept for longer than the longest deadline of a push, unless the
// operator has chosen a short lease. Rule 2.13 covers pushes without deadlines.
void Shard::AgeSessions(absl::Duration now, const ClosedSessions& closed) {
  constexpr absl::Duration kPatience =
      absl::Milliseconds(kDeadlineMaxMs / 2 * 3);
  if (view_ == nullptr || now < age_sessions_at_) return;
  const absl::Duration lease = view_->session_lease;
  age_sessions_at_ = now + std::min(absl::Seconds(1), lease / 16);
  state_.sessions().Age(now, std::min(kPatience, lease / 2), closed);
}

void Shard::ProposeMembers(const JobView& view) {
  if (auto record = PlanMembership(jobs(), view)) {
    Propose(RecordKind::kMembership, *std::move(record));
  }
}

// A job that has ended or was deleted goes in three logged steps: its members
// leave, their complete steps are applied, and the shard forgets it.
void Shard::RetireJobs() {
  if (serving_ == Serving::kNothing || stopping_ || view_ == nullptr) return;
  std::set<uint32_t> ended;
  for (const auto& [id, job] : jobs()) ended.insert(id);
  for (const JobView& job : view_->jobs) {
    const ShardJob* known = jobs().Find(job.id);
    if (known == nullptr || !job.ended() || known->DiffersFrom(job))
      ended.erase(job.id);
  }
  for (const uint32_t id : ended) {
    const ShardJob* job = jobs().Find(id);
    if (job == nullptr || job->draining()) continue;
    if (!job->deserted()) {
      ProposeMembers(job->WithoutMembers());
    } else {
      v1::MembershipRecord record;
      record.set_job(id);
      record.set_forget(true);
      Propose(RecordKind::kMembership, record.SerializeAsString());
    }
  }
}

// Whether all that the view says of tables and members has taken effect. Where
// another server is the primary, it is the one to say so.
bool Shard::IsInForce() const {
  if (view_ == nullptr) return false;
  if (!IsNamedPrimary()) return true;
  return serving_ != Serving::kNothing && applied() >= proposed_ &&
         !jobs().draining();
}

void Shard::SetHold(std::shared_ptr<const CutLimits> limits) {
  hold_ = std::move(limits);
  const auto is_admitted = [this](Lsn lsn, const SectionTask& task) {
    return lsn == LsnWaiters::kUntilCut &&
           !HoldsPush(hold_.get(), task, jobs());
  };
  for (SectionTask* task : behind_.TakeIf(is_admitted)) RunTask(task);
  for (auto& [id, job] : jobs()) CloseCompleteRounds(*job);
  RunBehind();
  UpdateDirty();
}

std::vector<wire::SectionHeader> Shard::ListHeldPushes() {
  std::vector<wire::SectionHeader> held;
  behind_.TakeIf([&](Lsn lsn, const SectionTask& task) {
    if (lsn == LsnWaiters::kUntilCut) held.push_back(task.header());
    return false;
  });
  return held;
}

// A cut waits for the last rounds of a deserted job instead of holding them.
bool Shard::MayCloseRound(const ShardJob& job) const {
  return serving_ != Serving::kNothing &&
         (job.deserted() || !HoldsRound(hold_.get(), job));
}

// The serving replica decides, by a record, when a round takes no more
// contributions.
void Shard::CloseCompleteRounds(ShardJob& job) {
  if (!MayCloseRound(job)) return;
  if (job.BeginCloseIfComplete()) return AppendClose(job);
  if (!job.deserted() || job.draining()) return;
  // In a task of its own, because the caller still uses the job.
  Post([this] {
    RetireJobs();
    RunBehind();
    UpdateDirty();
  });
}

void Shard::AppendClose(const ShardJob& job) {
  FaultPoint("server.round.complete");
  v1::RoundCloseRecord proto;
  proto.set_job(job.id());
  proto.set_round(job.policy().open_round());
  Durability level = DurabilityOfClose(job, tables());
  // The job's pushes that are logged but not yet applied may join the round.
  for (size_t i = 0; i < waiting_.size(); ++i) {
    const SectionTask& push = *waiting_[i].task;
    const JobMember* member = jobs().MemberOf(push.header().session);
    if (member != nullptr && member->job == &job) {
      level = std::max(level, DurabilityOf(push));
    }
  }
  Append(RecordKind::kRoundClose, Rope::FromString(proto.SerializeAsString()),
         level);
}

void Shard::Expire(absl::Duration now) {
  const auto is_late = [now](const SectionTask& task) {
    return task.deadline <= now;
  };
  const auto time_out = [this](SectionTask* task, absl::string_view why) {
    Refuse(task, {absl::DeadlineExceededError(why), wire::Reason::kDeadline});
  };
  for (auto& [id, job] : jobs()) {
    if (MayCloseRound(*job) && job->BeginCloseIfOverdue(now)) {
      AppendClose(*job);
    }
    for (SectionTask* task : job->Unpark(is_late)) {
      task->parked = now - task->parked_at;
      time_out(task, job->WaitingFor());
    }
  }
  for (SectionTask* task : behind_.TakeIf(
           [&](Lsn, const SectionTask& task) { return is_late(task); })) {
    time_out(task, "what the request waits for has not been committed");
  }
  residency_.Expire(now);
  // This visits every session of the shard, and pushes are seldom held.
  if (options_.counters->held_pushes.Value() != 0) {
    state_.sessions().ExpireHeld(now);
  }
}

TickNeed Shard::NeedOfTicks() const {
  TickNeed need = residency_.NeedOfTicks();
  need.hurried = need.hurried || replica_->IsChanging();
  need.busy = need.busy || !replica_->IsIdle() || !behind_.empty() ||
              replaying() || hold_ != nullptr || !checkpoints_.may_flush() ||
              state_.unfinished_round();
  if (need.busy || (options_.counters->parked_pulls.Value() == 0 &&
                    options_.counters->round_deadlines.Value() == 0)) {
    return need;
  }
  for (const auto& [id, job] : jobs()) {
    need.busy = need.busy || job->parked() > 0 || job->has_deadline();
  }
  return need;
}

void Shard::Announce(const Announcement& announcement) {
  const Role role = replica_->role();
  if (role != Role::kPrimary && role != Role::kBackup) return;
  if (!stopping_ && !replaying()) residency_.Announce(announcement);
}

// A proposed record may lift the limit that a deletion would be based on.
void Shard::ExpireRows(Date now) {
  if (serving_ != Serving::kAll || stopping_ ||
      applied() < std::max(expiring_, proposed_)) {
    return;
  }
  residency_.ChooseDeletions(
      now, [this](TableId table) { return KeysInUse(table); },
      [this](RowExpirer::Batch& batch) { AppendDeletion(batch); });
}

void Shard::AppendDeletion(RowExpirer::Batch& batch) {
  const size_t bytes = batch.keys.size() * sizeof(Key);
  if (bytes == 0 || !replica_->HasRoom(bytes) ||
      !options_.port->HasRoom(bytes)) {
    return;  // a later scan finds the rows again
  }
  expiring_ = appended() + 1;
  Append(RecordKind::kPush,
         EncodeDelete(options_.id, batch.table, absl::MakeSpan(batch.keys)),
         table(batch.table)->config().durability);
  UpdateDirty();
}

// The keys of pushes that are logged but have not reached their rows.
RowExpirer::KeySet Shard::KeysInUse(TableId table) const {
  RowExpirer::KeySet keys;
  const auto add = [&](TableId of, absl::Span<const Key> more) {
    if (of == table) keys.insert(more.begin(), more.end());
  };
  for (size_t i = 0; i < waiting_.size(); ++i) {
    for (const TablePart& part : waiting_[i].task->parts) {
      if (!part.rejected()) add(part.table(), part.keys);
    }
  }
  for (const auto& [id, job] : jobs()) {
    for (const auto& [clock, round] : job->rounds().rounds()) {
      for (const auto& [worker, step] : round.steps) {
        for (const Contribution& one : step.contributions) {
          for (const auto& part : one.parts) add(part.table, part.keys);
        }
      }
    }
  }
  return keys;
}

void Shard::FailWaiting(const Refusal& refusal) {
  const auto all = [](const auto&...) { return true; };
  for (auto& [id, job] : jobs()) RefuseAll(job->Unpark(all), refusal);
  state_.sessions().RefuseAllWaiting(refusal);
  RefuseAll(behind_.TakeIf(all), refusal);
  residency_.RefuseWaiting(refusal);
}

void Shard::StopServing() {
  stopping_ = true;
  FailWaiting({absl::UnavailableError("the server is shutting down"),
               wire::Reason::kShuttingDown});
  UpdateDirty();  // more is to be stored now
}

}  // namespace paramo
