// Members of a job: they join, show life, take data, meet, and leave.
#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/text/unicode.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/stored.pb.h"
#include "server/coordinator/jobs/definition.h"
#include "server/coordinator/jobs/job.h"
#include "server/coordinator/jobs/job_spec.h"
#include "server/coordinator/jobs/worker_release.h"
#include "server/coordinator/jobs/worker_steps.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

// A reader takes its shards in order, so the shortest useful wait is about a
// step. Large jobs wait longer, for 8,000 requests a second in all.
constexpr uint32_t kDataRetryMs = 50;

// A failure ends the other workers within this time, if it does so at all:
// torchrun and Kubernetes give a process 30 s to exit.
constexpr absl::Duration kFailureSurvivedAfter = absl::Minutes(1);

}  // namespace

absl::StatusOr<Job::Worker*> Job::Hear(WorkerId rank, SessionId session,
                                       absl::Duration now) {
  auto it = workers_.find(rank);
  if (it == workers_.end() || it->second->session != session ||
      it->second->left) {
    return absl::NotFoundError(absl::StrCat(
        "rank ", rank, " of job ", spec_->name(), " is not a member under ",
        "session ", session, "; join again"));
  }
  it->second->last_heard = std::max(it->second->last_heard, now);
  it->second->unconfirmed = false;
  return it->second.get();
}

// A client repeats a refused join while a member is silent, because a killed
// worker is a member until its lease expires.
absl::Status Job::CheckMayJoin(const std::string& build) const {
  if (over()) {
    return absl::FailedPreconditionError(
        absl::StrCat("job ", spec_->name(), " is over; create another"));
  }
  if (HasLiveMembers()) {
    const Worker& member = *workers_.at(*Live().begin());
    if (const auto conflict = DescribeReleaseConflict(build, member.build)) {
      return absl::FailedPreconditionError(
          absl::StrCat("job ", spec_->name(), " ", *conflict));
    }
  }
  if (Live().size() >= spec_->workers()) {
    return absl::FailedPreconditionError(
        absl::StrCat("job ", spec_->name(), " has all its ", spec_->workers(),
                     " workers; one may join when one of them is gone"));
  }
  return absl::OkStatus();
}

bool Job::HasRounds() const {
  return spec_->sync().kind() == v1::Sync::BSP ||
         spec_->sync().kind() == v1::Sync::ROUND;
}

// Heartbeats are not stored, so after a restart the clocks are those of when
// members came, until one that trains has spoken. In ssp, where nobody runs far
// ahead, any will do; and everybody would wait for a newcomer that begins
// early. Those who say nothing are dead after a lease.
bool Job::ClocksAreOld() const {
  return spec_->sync().kind() == v1::Sync::SSP && !heard_clock_ &&
         std::any_of(workers_.begin(), workers_.end(), [](const auto& entry) {
           return !entry.second->left && !entry.second->undecided();
         });
}

// A job's first clock is 0. Who joins a running job starts two clocks past the
// highest one reported: that clock is finished, the next one is being worked
// on and may close without the newcomer, and the one after is the first that
// everybody else has yet to begin. Without rounds a report may be old, which
// costs the newcomer nothing but a few clocks of delay. Whoever came so itself
// may have reported none yet.
WorkerClock Job::FirstClock() const {
  if (stored_->phase() == v1::JOB_PHASE_WAITING) return stored_->start_clock();
  WorkerClock highest = open_round_;
  for (const auto& [rank, worker] : workers_) {
    highest = std::max<WorkerClock>(highest, worker->progress->clock());
    if (worker->first_clock >= 2 && worker->first_clock != kUndecidedRound) {
      highest = std::max(highest, worker->first_clock - 2);
    }
  }
  // Shards keep steps by rank, so a successor must not repeat a step of a
  // member that left.
  return std::max<WorkerClock>(highest + 2, stored_->left_clock());
}

absl::Status Job::Join(const v1::JoinJobRequest& request, IdCounter& sessions,
                       absl::Duration now, v1::JoinJobReply* reply) {
  PARAMO_RETURN_IF_ERROR(
      ValidateText("host", request.host(), kWorkerHostBytesMax));
  PARAMO_RETURN_IF_ERROR(
      ValidateText("build", request.build(), kBuildBytesMax));
  for (const auto& [rank, known] : workers_) {
    if (known->left || request.request_id() == 0 ||
        known->request_id != request.request_id()) {
      continue;
    }
    RenewLease(rank, known->session, now);
    FillJoinReply(*known, reply);
    return absl::OkStatus();
  }
  PARAMO_RETURN_IF_ERROR(CheckMayJoin(request.build()));
  const std::set<WorkerId>& live = Live();
  if (live.empty()) {  // the workers start their program from the top
    stored_->clear_error();
    barriers_ = Barriers();
    StoreBarriers();
  }
  const std::set<WorkerId> early(stored_->early_ranks().begin(),
                                 stored_->early_ranks().end());
  const bool no_gaps = !live.empty() && *live.rbegin() == live.size() - 1;
  WorkerId rank = no_gaps ? *live.rbegin() : 0;
  while (live.contains(rank) || early.contains(rank)) ++rank;

  auto worker = std::make_unique<Worker>();
  worker->rank = rank;
  worker->session = sessions.Take();
  worker->session_epoch = kMemberSessionEpoch;
  const bool running = stored_->phase() == v1::JOB_PHASE_RUNNING;
  worker->first_clock = running && (HasRounds() || ClocksAreOld())
                            ? kUndecidedRound
                            : FirstClock();
  if (worker->undecided()) MarkUndecided();
  worker->host = request.host();
  worker->pid = request.pid();
  worker->request_id = request.request_id();
  worker->build = request.build();
  worker->last_heard = now;
  StoreWorker(*worker);

  std::unique_ptr<Worker>& slot = workers_[rank];
  if (slot != nullptr) {
    AddToTotals(*slot->progress);
    StoreState();
    gone_[slot->session] = {rank, slot->session_epoch, slot->first_clock,
                            slot->left_clock};
    StoreGone(slot->session);
  }
  slot = std::move(worker);
  FillJoinReply(*slot, reply);
  Settle(now);
  return absl::OkStatus();
}

void Job::FillJoinReply(const Worker& worker, v1::JoinJobReply* reply) const {
  reply->set_job(id_);
  reply->set_worker(worker.rank);
  reply->set_session(worker.session);
  reply->set_session_epoch(worker.session_epoch);
  reply->set_first_clock(worker.first_clock);
  *reply->mutable_spec() = *spec_;
  for (const Barriers::Passed& passed : barriers_.passed()) {
    v1::PassedBarrier* barrier = reply->add_barriers();
    barrier->set_name(passed.name);
    barrier->set_count(passed.count);
  }
}

absl::Status Job::Leave(const v1::LeaveJobRequest& request,
                        absl::Duration now) {
  auto it = workers_.find(request.worker());
  if (it == workers_.end() || it->second->session != request.session()) {
    return absl::NotFoundError(absl::StrCat(
        "rank ", request.worker(), " is not a member of job ", spec_->name()));
  }
  Worker& worker = *it->second;
  PARAMO_RETURN_IF_ERROR(
      ValidateRange("clock", request.clock(), 0, kUndecidedRound - 1));
  const bool stepped = request.clock() > worker.first_clock;
  if (!worker.left) {
    const bool clean = request.error().empty();
    const bool waiting = stored_->phase() == v1::JOB_PHASE_WAITING;
    // The replacement of a worker that fails before the start repeats its
    // steps.
    const bool keeps_steps =
        clean || (request.has_clock() && !waiting && !worker.undecided());
    if (keeps_steps && HasRounds()) {
      const WorkerClock ended =
          request.has_clock() ? request.clock() : worker.progress->clock() + 1;
      stored_->set_left_clock(
          std::max<WorkerClock>(stored_->left_clock(), ended));
      data_.Rewind(worker.rank, request.has_clock() ? ended : open_round_);
    }
    if (clean && waiting && stepped) stored_->add_early_ranks(worker.rank);
    if (request.keeps_progress()) stored_->set_keeps_progress(true);
    stored_->set_left_cleanly(clean);
    if (clean) {
      NoteFinish(worker);
    } else if (request.is_failure()) {
      NoteFailure(worker, request.error(), now);
    }
    Part(worker, clean ? "done" : Printable(request.error(), kErrorBytesMax),
         keeps_steps ? kNoRound : FirstRoundWithout(worker));
    Settle(now);
  }
  const bool discarded =
      worker.undecided() || worker.left_clock < request.clock();
  if (!HasRounds() || !stepped || !discarded) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      "rank ", worker.rank, " was removed from job ", spec_->name(), " (",
      worker.left_because,
      "); its steps in rounds that had not closed were discarded"));
}

// The first error is the cause, and those of the peers often follow from it.
void Job::NoteFailure(const Worker& worker, const std::string& error,
                      absl::Duration now) {
  if (stored_->error().empty()) {
    stored_->set_error(Readable(error, kErrorBytesMax));
  }
  failed_at_ = now;
  failed_step_ = CountSteps(*worker.progress);
}

// Any paramo-worker can complete the job. In other programs, the worker that
// fails after the last step may be the only one that saves or publishes.
void Job::NoteFinish(const Worker& worker) {
  if (!SplitDefinition(spec_->definition()).fingerprint.empty() ||
      CountSteps(*worker.progress) > failed_step_ ||
      worker.first_clock >= failed_step_) {
    stored_->clear_error();
  }
}

// What a worker that failed gave to that round and later ones is dropped on
// every shard, also where it arrived whole. In a job with rounds the answer
// needs every server (Decide): a shard that had all but one contribution to a
// round may close it, the dead worker's included, while this is decided.
WorkerClock Job::FirstRoundWithout(const Worker& worker) const {
  // No round closes while the job waits, so there is nothing to decide.
  if (stored_->phase() == v1::JOB_PHASE_WAITING) return stored_->start_clock();
  const bool never_began = worker.first_clock == kUndecidedRound;
  return HasRounds() && !never_began ? kUndecidedRound : open_round_;
}

void Job::MarkUndecided() {
  undecided_ = true;
  asked_version_ = 0;
}

// No shard closes a round now, and the servers have told which ones are open:
// the highest of these is on no shard closed yet, with whomever.
//
// Workers that were killed together expire a heartbeat apart. Deciding between
// two of these deaths would close a round with only some of their steps.
void Job::Decide() {
  if (ClocksAreOld() || (all_silent_ && !over())) return;
  const auto decide_leave = [this](WorkerId rank, WorkerClock first_clock) {
    const WorkerClock first_without = std::max(open_round_, first_clock);
    data_.Rewind(rank, first_without);
    StoreData();
    return first_without;
  };
  for (auto& [session, gone] : gone_) {
    if (gone.left_clock != kUndecidedRound) continue;
    gone.left_clock = decide_leave(gone.rank, gone.first_clock);
    StoreGone(session);
  }
  const bool resumes =
      HasRounds() && !over() && HasLiveMembers() && Active().empty();
  if (resumes) PrepareToResume();
  const WorkerClock first = resumes ? stored_->start_clock() : FirstClock();
  for (const auto& [rank, worker] : workers_) {
    if (!worker->undecided()) continue;
    if (worker->left) {
      worker->left_clock = decide_leave(rank, worker->first_clock);
    } else {
      worker->first_clock = first;
    }
    LogInfo("job %s: rank %d %s round %d", spec_->name(), rank,
            worker->left ? "is out from" : "begins with",
            worker->left ? worker->left_clock : worker->first_clock);
    StoreWorker(*worker);
  }
  undecided_ = false;
  asked_version_ = 0;
}

// The job continues with the first round that holds no step. Plain bsp also
// waits for all ranks, so that its rounds are those of an undisturbed run.
void Job::PrepareToResume() {
  stored_->set_start_clock(std::max<WorkerClock>(
      {stored_->start_clock(), stored_->left_clock(), open_round_}));
  stored_->set_resuming(true);
  StoreState();
  if (PlanOf(*spec_).owned && Live().size() < spec_->workers()) {
    SetPhase(v1::JOB_PHASE_WAITING);
  }
}

std::optional<WorkerClock> Job::FirstClockOf(WorkerId rank,
                                             SessionId session) const {
  auto worker = workers_.find(rank);
  if (worker == workers_.end() || worker->second->session != session ||
      worker->second->left) {
    return 0;
  }
  if (worker->second->undecided()) return std::nullopt;
  return worker->second->first_clock;
}

// Nobody waits for the worker any more, and its data goes to others.
void Job::Part(Worker& worker, const std::string& because,
               WorkerClock first_without) {
  worker.left = true;
  worker.left_clock = first_without;
  if (worker.undecided()) MarkUndecided();
  worker.left_because = because;
  data_.Return(worker.rank);
  barriers_.Leave(worker.rank,
                  absl::NotFoundError("no longer a member of the job"),
                  answers_);
  StoreWorker(worker);
  StoreData();
  StoreState();  // the newest metric, which may be this worker's
}

// The next published state omits them. They are no reason to publish one.
void Job::ForgetFormerMembers(const v1::JobState& applied, Keep keep) {
  std::map<WorkerId, SessionId> kept;
  if (keep == Keep::kLatestOfEachRank) {
    for (const auto& [session, gone] : gone_) kept[gone.rank] = session;
  }
  for (const v1::Member& member : applied.members()) {
    if (!member.left() || member.left_clock() == kUndecidedRound ||
        kept[member.worker()] == member.session()) {
      continue;
    }
    if (gone_.erase(member.session()) > 0) {
      changes_.Delete(Key(absl::StrCat("gone/", member.session())));
    }
  }
}

absl::Status Job::Heartbeat(const v1::WorkerHeartbeatRequest& request,
                            absl::Duration now,
                            v1::WorkerHeartbeatReply* reply) {
  PARAMO_RETURN_IF_ERROR(ValidateText("progress.metric_name",
                                      request.progress().metric_name(),
                                      kMetricNameBytesMax));
  PARAMO_ASSIGN_OR_RETURN(Worker * worker,
                          Hear(request.worker(), request.session(), now));
  if (!stored_->error().empty() && now - failed_at_ > kFailureSurvivedAfter &&
      request.progress().clock() > worker->progress->clock()) {
    stored_->clear_error();
    StoreState();
  }
  *worker->progress = request.progress();
  heard_clock_ |= !worker->undecided();
  TakeMetric(request.progress());
  reply->set_phase(stored_->phase());
  if (holdups_.Warns(worker->rank)) {
    *reply->mutable_holdup() = holdups_.holdup();
  }
  reply->set_reports_holdups(stored_->phase() == v1::JOB_PHASE_RUNNING &&
                             holdups_.covers_all());
  worker->ended_clock = request.ended_clock();
  worker->next_step = request.next_step();
  worker->is_ready_to_stop = request.is_holding() || !request.has_next_step();
  if (stored_->phase() == v1::JOB_PHASE_STOPPED) AgreeOnStop(reply);
  // No pull of an async job waits for a peer.
  const bool is_gated = spec_->sync().kind() != v1::Sync::ASYNC;
  worker->awaited_clock = is_gated ? request.awaited_clock() : 0;
  Index(*worker);
  if (!request.omit_live_workers()) {
    reply->mutable_live_workers()->Add(Live().begin(), Live().end());
  }
  if (worker->awaited_clock > 0) {
    reply->set_awaited(
        NameAwaited(live_.Behind(request.awaited_clock(), worker->rank)));
  }
  return absl::OkStatus();
}

// A worker that has heard of the stop begins no further step, and says so. Once
// all have, each of them can still reach the highest of their next steps.
void Job::AgreeOnStop(v1::WorkerHeartbeatReply* reply) {
  if (!stop_step_.has_value()) {
    uint64_t highest = 0;
    for (const auto& [rank, worker] : workers_) {
      if (worker->left) continue;
      if (!worker->is_ready_to_stop) return reply->set_awaits_holders(true);
      highest = std::max(highest, worker->next_step);
    }
    stop_step_ = highest;
  }
  reply->set_stop_step(*stop_step_);
}

void Job::RenewLease(WorkerId rank, SessionId session, absl::Duration now) {
  Hear(rank, session, now).IgnoreError();
}

absl::Status Job::LeaseData(const v1::LeaseDataRequest& request,
                            absl::Duration now, v1::LeaseDataReply* reply) {
  PARAMO_RETURN_IF_ERROR(
      ValidateRange("want", request.want(), 0, kDataShardLeasesMax));
  PARAMO_RETURN_IF_ERROR(ValidateRange(
      "positions' count", request.positions_size(), 0, kDataShardLeasesMax));
  PARAMO_ASSIGN_OR_RETURN(Worker * worker,
                          Hear(request.worker(), request.session(), now));
  std::vector<DataPlace> places;
  for (const v1::DataPosition& position : request.positions()) {
    places.push_back({position.data_shard(), position.batches_done(),
                      position.finished(),
                      HasRounds() ? position.end_clock() : 0});
  }
  PARAMO_RETURN_IF_ERROR(data_.Report(worker->rank, places));

  const bool clock_grew = request.clock() > data_.clock();
  data_.RaiseClock(request.clock());

  // A dead member's position is known only once its last round is decided.
  const bool running = stored_->phase() == v1::JOB_PHASE_RUNNING &&
                       !(undecided_ && request.has_clock());
  if (running) reply->set_clock(data_.clock());
  if (running && request.want() > 0) {
    size_t want = std::max<size_t>(request.want(), kDataShardLeasesAhead);
    DataShards::IsGone is_gone;
    if (Live().size() < spec_->workers()) {
      is_gone = [this](WorkerId rank) { return !Live().contains(rank); };
    }
    for (const DataPlace& lease :
         data_.Lease(worker->rank, places, want, is_gone)) {
      v1::DataPosition* position = reply->add_leases();
      position->set_data_shard(lease.shard);
      position->set_batches_done(lease.batches_done);
    }
  }
  reply->set_exhausted(over() || (running && data_.Exhausted(worker->rank)));
  if (reply->leases().empty() && !reply->exhausted()) {
    reply->set_retry_after_ms(std::max(kDataRetryMs, spec_->workers() / 8));
    RankSample holders;
    holders.Add(data_.holders(), worker->rank);
    // Without holders, the others have yet to lease their shards.
    if (holders.count == 0) holders.Add(Live(), worker->rank);
    reply->set_awaited(NameAwaited(holders));
  }
  if (clock_grew || !places.empty() || !reply->leases().empty()) StoreData();
  Settle(now);
  return absl::OkStatus();
}

void Job::Arrive(const v1::BarrierRequest& request, absl::Duration deadline,
                 absl::Duration now, Barriers::Done done) {
  absl::Status valid = ValidateName("barrier name", request.name());
  if (valid.ok()) {
    valid = Hear(request.worker(), request.session(), now).status();
  }
  if (!valid.ok()) {
    answers_.push_back({std::move(done), valid});
    return;
  }
  barriers_.Arrive(request.worker(), request.name(), deadline, std::move(done),
                   answers_, request.generation());
  Settle(now);
}

}  // namespace paramo
