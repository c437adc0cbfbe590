#include "client/core/job/job_core.h"

#include <unistd.h>

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "client/core/calls/errors.h"
#include "client/core/control/convert.h"
#include "client/core/control/outage_wait.h"
#include "client/core/job/ended_steps.h"
#include "client/core/lifetime/caller.h"
#include "common/base/kept_push.h"
#include "common/base/limits.h"
#include "common/base/random.h"
#include "common/clock/deadline.h"
#include "common/text/unicode.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo::client {
namespace {

// Returns a period that fits several times into a lease, and that keeps the
// displayed progress current.
absl::Duration HeartbeatEvery(const JobSpec& spec) {
  // A large job sends 1,000 heartbeats a second, if its lease allows so few.
  return std::min(absl::FromChrono(spec.lease) / 6,
                  absl::Milliseconds(std::max<int64_t>(250, spec.workers)));
}

// A heartbeat that takes longer is overtaken by the next one. It gets more time
// if both the lease and the cluster's failure timeout allow.
constexpr absl::Duration kHeartbeatTimeout = absl::Seconds(1);
constexpr std::chrono::seconds kListingLease(3);  // as in the coordinator
constexpr absl::Duration kLeaveTimeout = absl::Seconds(5);
constexpr absl::Duration kReportEndTimeout = absl::Seconds(2);
constexpr absl::Duration kLeaseTimeout = absl::Seconds(5);
constexpr absl::Duration kJoinRetry = absl::Milliseconds(50);
// After an outage, leases run only once servers and workers could reconnect.
constexpr absl::Duration kLeaseExtensionMax = absl::Seconds(10);
// How long a worker that has failed waits for its pushes in flight.
constexpr absl::Duration kFailedDrain = absl::Seconds(1);

CallOptions CallOf(const StepOptions& step) {
  CallOptions call;
  call.clock = step.clock;
  call.examples = step.examples;
  call.data_position = step.data_position;
  call.deadline = step.deadline;
  call.end_of_clock = step.ends_step;
  call.codec = step.codec;
  call.is_admitted = step.is_admitted;
  call.pulled_ahead = step.pulled_ahead;
  return call;
}

std::string HostName() {
  char name[256] = {};
  return gethostname(name, sizeof(name) - 1) == 0 ? name : "unknown";
}

// The coordinator could not parse a request whose text is not UTF-8.
std::string ErrorToSend(const std::string& error) {
  return IsUtf8(error) ? error : Readable(error, kErrorBytesMax);
}

// `action` precedes the job's name in an error.
Status TellHistory(Core& core, const v1::Listing& listing, const RunName& run,
                   const char* action) {
  if (Status refusal = CheckMayBlock(); !refusal.ok()) return refusal;
  RunNotes notes;
  if (Status named = notes.Name(run); !named.ok()) return named;
  v1::WorkerHeartbeatRequest request;
  notes.Fill(request);
  *request.mutable_listing() = listing;
  request.mutable_listing()->set_only_reports_end(true);
  return FromAbsl(
      core.control().WorkerHeartbeat(request, kReportEndTimeout).status(),
      absl::StrCat(action, listing.name()));
}

// Returns whether a rank is free, or its holder was silent for all of `waited`.
bool RankMayBecomeFree(const v1::JobReport& job, absl::Duration waited) {
  const absl::Duration limit =
      2 * absl::Milliseconds(job.spec().lease_ms()) + absl::Seconds(1);
  if (job.state().phase() >= v1::JOB_PHASE_DONE ||
      waited > limit + kLeaseExtensionMax) {
    return false;
  }
  // The coordinator's clock pauses while it stalls, hence the margin.
  return std::any_of(job.workers().begin(), job.workers().end(),
                     [&](const v1::WorkerReport& worker) {
                       if (!worker.live()) return waited <= limit;
                       return absl::Milliseconds(worker.silent_ms()) >=
                              waited / 2;
                     });
}

// A worker that was killed keeps its rank until its lease expires, and its
// replacement may start sooner.
Answer<v1::JoinJobReply> TakeRank(Core& core, const std::string& name) {
  // The calls do not count, because they may wait out an outage.
  for (absl::Duration waited;; waited += kJoinRetry) {
    auto reply =
        core.control().JoinJob(name, HostName(), getpid(), core.Deadline({}));
    if (!absl::IsFailedPrecondition(reply.status())) return reply;
    const auto job = core.control().DescribeJob(name, core.Deadline({}));
    if (!job.ok() || !RankMayBecomeFree(**job, waited)) return reply;
    absl::SleepFor(kJoinRetry);
  }
}

// The timeout of a barrier's request names no cause, so this counts the
// members.
std::string ExplainBarrierWait(Core& core, const JobSpec& spec,
                               const std::string& barrier,
                               const absl::Status& status) {
  if (!absl::IsDeadlineExceeded(status)) return std::string(status.message());
  int64_t missing = spec.workers;
  core.view().ReadState([&](const v1::ClusterState& state) {
    for (const v1::JobState& job : state.jobs()) {
      if (job.name() == spec.name) missing -= job.members_size();
    }
  });
  if (missing <= 0) return "some have not reached barrier " + barrier;
  return absl::StrCat(missing, " of them have not joined; start ", missing,
                      " more, or create the job with fewer `workers`");
}

}  // namespace

Result<std::unique_ptr<JobCore>> JobCore::Join(Core& core,
                                               const std::string& name) {
  auto reply = TakeRank(core, name);
  if (!reply.ok()) {
    return FromAbsl(reply.status(), absl::StrCat("join job ", name));
  }
  std::unique_ptr<JobCore> job(new JobCore(core));
  job->job_ = (*reply)->job();
  job->rank_ = (*reply)->worker();
  job->first_clock_ = (*reply)->first_clock();
  job->spec_ = FromProto((*reply)->spec());
  if (job->spec_.lease.count() == 0) job->spec_.lease = kListingLease;
  job->session_ = std::make_shared<Session>(
      (*reply)->session(), (*reply)->session_epoch(), core.shard_count());
  const Sync& sync = job->spec_.sync;
  job->session_->set_has_rounds(sync.kind != Sync::kAsync);
  if (sync.kind == Sync::kBsp && sync.backup_workers == 0) {
    job->session_->ended_steps() =
        std::make_shared<EndedSteps>(job->first_clock_);
  }
  job->ledger_ = std::make_shared<StepLedger>(job->first_clock_);
  job->pulls_ = std::make_shared<GatedPulls>(core, job->session_, name);
  if (job->first_clock_ > 0) {
    // The job's rank and clock may differ from the program's rank and step.
    core.Log(absl::StrCat("job ", name,
                          " is unfinished, and this worker continues it"));
  }
  JobCore* self = job.get();
  for (const v1::PassedBarrier& barrier : (*reply)->barriers()) {
    MutexLock lock(self->mu_);
    self->barriers_[barrier.name()] = {barrier.count(), /*inherited=*/true};
  }
  job->StartHeartbeats();
  return job;
}

// The cluster does not know its session, so servers refuse its calls.
std::unique_ptr<JobCore> JobCore::List(Core& core, const std::string& name) {
  std::unique_ptr<JobCore> job(new JobCore(core));
  job->listing_id_ = MakeRandomId() | 1;
  job->spec_.name = name;
  job->spec_.sync = Sync::kAsync;
  job->spec_.lease = kListingLease;
  job->phase_ = JobPhase::kRunning;
  job->session_ = std::make_shared<Session>(0, 0, core.shard_count());
  job->ledger_ = std::make_shared<StepLedger>(0);
  job->pulls_ = std::make_shared<GatedPulls>(core, job->session_, name);
  job->StartHeartbeats();
  return job;
}

Status JobCore::ReportStart(Core& core, const std::string& name,
                            const RunName& run) {
  v1::Listing listing;
  listing.set_name(name);
  listing.set_error("starting");
  listing.set_is_starting(true);
  return TellHistory(core, listing, run, "report the start of job ");
}

Status JobCore::ReportEnd(Core& core, const std::string& name,
                          const RunName& run, const std::string& error) {
  v1::Listing listing;
  listing.set_name(name);
  listing.set_error(ErrorToSend(error));
  listing.set_is_failure(!error.empty());
  return TellHistory(core, listing, run, "report the end of job ");
}

JobCore::~JobCore() {
  (void)Leave("the worker ended without leaving the job",
              LeaveCause::kInterruption);
}

template <typename Request>
Request JobCore::MemberRequest() const {
  Request request;
  request.set_job(job_);
  request.set_worker(rank_);
  request.set_session(session_->id());
  return request;
}

Status JobCore::SetData(uint64_t examples, uint32_t batch, uint32_t epochs) {
  const std::string action = absl::StrCat("set the data of job ", spec_.name);
  const auto job = core_.control().DescribeJob(spec_.name, core_.Deadline({}));
  if (!job.ok()) return FromAbsl(job.status(), action);
  v1::JobSpec spec = (*job)->spec();
  if (spec.examples() != examples || spec.batch() != batch ||
      spec.epochs() != epochs) {
    spec.set_examples(examples);
    spec.set_batch(batch);
    spec.set_epochs(epochs);
    const auto set = core_.control().CreateJob(spec, core_.Deadline({}));
    if (!set.ok()) return FromAbsl(set.status(), action);
  }
  spec_.examples = examples;
  spec_.batch = batch;
  spec_.epochs = epochs;
  spec_.batches_per_data_shard = spec.batches_per_data_shard();
  return Status();
}

BatchFeed& JobCore::feed() {
  MutexLock lock(mu_);
  if (feed_ != nullptr) return *feed_;
  BatchFeed::Options options;
  options.spec = spec_;
  options.timeout = timeout_;
  options.log = [this](const std::string& line) { LogWait(line); };
  options.lease = [this](std::span<const DataPosition> held, uint32_t want,
                         uint64_t clock) {
    return LeaseData(held, want, clock, kLeaseTimeout);
  };
  options.awaits_report = [this](std::chrono::milliseconds waited) {
    return !has_failed_.load(std::memory_order_relaxed) &&
           core_.control().outage_wait()->Continue(
               absl::FromChrono(waited),
               absl::UnavailableError("it lacks this worker's data position"));
  };
  feed_ = std::make_unique<BatchFeed>(std::move(options));
  return *feed_;
}

BatchFeed* JobCore::StartedFeed() {
  MutexLock lock(mu_);
  return feed_.get();
}

Future<Status> JobCore::Pull(std::span<const PullPart> parts,
                             const CallOptions& call) {
  if (call.deadline.count() > 0 || spec_.sync.kind == Sync::kAsync ||
      IsForked()) {
    return core_.Pull(parts, session_, call);
  }
  return pulls_->Pull(parts, call, absl::FromChrono(timeout_.load()));
}

Future<Result<PushAck>> JobCore::Push(std::span<const PushPart> parts,
                                      const StepOptions& step) {
  // The Core refuses this, before any lock is taken.
  if (!core_.CheckOpen().ok()) return core_.Push(parts, {}, session_, {});
  // Edits use the member's session, which fences them, but begin no step.
  if (!step.ends_step && !parts.empty() &&
      std::all_of(parts.begin(), parts.end(), [](const PushPart& part) {
        return part.kind != PushPart::Kind::kGradient;
      })) {
    return core_.Push(parts, {}, session_, CallOf(step));
  }
  return Track(core_.Push(parts, {}, session_, BeginPush(step)), step);
}

PushPullFutures JobCore::PushPull(std::span<const PushPart> pushes,
                                  std::span<const PullPart> pulls,
                                  const StepOptions& step) {
  if (!core_.CheckOpen().ok()) {  // as in Push
    return core_.PushPull(pushes, pulls, session_, {}, step.clock, {});
  }
  const std::chrono::milliseconds timeout =
      step.deadline.count() > 0 ? step.deadline : timeout_.load();
  PushPullFutures futures = pulls_->PushPull(
      pushes, pulls, BeginPush(step), step.clock + (step.ends_step ? 1 : 0),
      absl::FromChrono(timeout));
  futures.push = Track(std::move(futures.push), step);
  return futures;
}

CallOptions JobCore::BeginPush(const StepOptions& step) {
  CallOptions call = CallOf(step);
  // Servers hold back a push this far ahead until the peers catch up.
  if (call.deadline.count() <= 0 && call.deadline != kUntilAnswered &&
      spec_.sync.has_rounds() &&
      step.clock >= ledger_->steps().visible + kRoundsAheadMax) {
    call.deadline = timeout_;
  }
  if (BatchFeed* feed = step.ends_step ? StartedFeed() : nullptr) {
    feed->BeforeStepEnds(step.clock);
  }
  ledger_->OnSend(step);
  return call;
}

Future<Result<PushAck>> JobCore::Track(Future<Result<PushAck>> push,
                                       const StepOptions& step) {
  auto promise = core_.MakePromise<Result<PushAck>>();
  Future<Result<PushAck>> tracked = promise.future();
  Core::DropHookOf(tracked) = Core::DropHookOf(push);
  push.then([ledger = ledger_, step, promise](Result<PushAck> ack) mutable {
    ledger->OnResponse(step, ack);
    promise.Set(std::move(ack));
  });
  return tracked;
}

Result<DataLeases> JobCore::LeaseData(std::span<const DataPosition> positions,
                                      uint32_t want,
                                      std::optional<uint64_t> clock,
                                      absl::Duration timeout) {
  auto request = MemberRequest<v1::LeaseDataRequest>();
  request.set_want(want);
  if (clock.has_value()) request.set_clock(*clock);
  for (const DataPosition& position : positions) {
    v1::DataPosition& out = *request.add_positions();
    out.set_data_shard(position.data_shard);
    out.set_batches_done(position.batches_done);
    out.set_finished(position.finished);
    out.set_end_clock(position.end_clock);
  }
  auto reply = core_.control().LeaseData(request, timeout);
  if (!reply.ok()) {
    return FromAbsl(reply.status(),
                    absl::StrCat("lease data of job ", spec_.name));
  }
  DataLeases leases;
  for (const v1::DataPosition& lease : (*reply)->leases()) {
    leases.leases.push_back(
        {lease.data_shard(), lease.batches_done(), lease.finished()});
  }
  leases.exhausted = (*reply)->exhausted();
  leases.retry_after = std::chrono::milliseconds((*reply)->retry_after_ms());
  leases.clock = (*reply)->clock();
  leases.awaited = (*reply)->awaited();
  return leases;
}

Status JobCore::Barrier(const std::string& name,
                        std::chrono::milliseconds deadline) {
  if (Status refusal = CheckMayBlock(); !refusal.ok()) return refusal;
  auto request = MemberRequest<v1::BarrierRequest>();
  request.set_name(name);
  const bool trained = ledger_->steps().trained;
  {
    MutexLock lock(mu_);
    BarrierUse& use = barriers_[name];
    // The peers passed it while starting up and will not come back.
    if (std::exchange(use.inherited, false) && !trained) return Status();
    request.set_generation(use.passed);
  }
  const absl::Duration until =
      core_.clock().Now() +
      absl::FromChrono(deadline.count() > 0 ? deadline : timeout_.load());
  for (absl::Duration wait = kWaitLogEvery / 2;; wait = kWaitLogEvery) {
    const absl::Duration left = until - core_.clock().Now();
    const bool last = left <= wait + absl::Seconds(1);
    const absl::Status status =
        core_.control().Barrier(request, last ? left : wait);
    if (status.ok()) break;
    if (last ||
        !(absl::IsDeadlineExceeded(status) || absl::IsUnavailable(status)) ||
        !member()) {
      return FromAbsl(status,
                      absl::StrCat("barrier ", name, " of job ", spec_.name));
    }
    LogWait(absl::StrCat(
        "job ", spec_.name, " is waiting for all its ", spec_.workers,
        " workers: ", ExplainBarrierWait(core_, spec_, name, status)));
    MutexLock lock(mu_);
    if (left_) return Status(Code::kCancelled, "this worker has left its job");
  }
  MutexLock lock(mu_);
  barriers_[name].passed = request.generation() + 1;
  return Status();
}

void JobCore::Report(const WorkerProgress& progress) {
  MutexLock lock(mu_);
  progress_ = progress;
  run_notes_.TakeMetricOf(progress, CountSteps());
}

uint64_t JobCore::CountSteps() const {
  return progress_.steps > 0 ? progress_.steps
                             : std::max(progress_.clock, first_clock_);
}

Status JobCore::NameRun(const RunName& name) {
  MutexLock lock(mu_);
  return run_notes_.Name(name);
}

Status JobCore::ReportMetric(const std::string& name, double value,
                             std::optional<double> epoch) {
  MutexLock lock(mu_);
  return run_notes_.AddMetric(name, value, epoch, CountSteps());
}

StopVerdict JobCore::CheckStop(uint64_t step) {
  MutexLock lock(mu_);
  if (phase() != JobPhase::kStopped) {
    next_step_ = step + 1;
    return StopVerdict::kContinue;
  }
  if (!stop_step_.has_value()) {
    return member() ? StopVerdict::kUndecided : StopVerdict::kStop;
  }
  return step < *stop_step_ ? StopVerdict::kContinue : StopVerdict::kStop;
}

void JobCore::KeepProgress() {
  MutexLock lock(mu_);
  keeps_progress_ = true;
}

void JobCore::ReportPlace(const WorkerPlace& place) {
  MutexLock lock(mu_);
  activity_.set_place(place);
}

WorkerState JobCore::SetState(WorkerState state) {
  MutexLock lock(mu_);
  return activity_.Set(state, core_.clock().Now(), core_.parked());
}

// Only the coordinator can tell a fault from a save, so this worker's own view
// of a wait is logged only if the coordinator has none.
void JobCore::LogWait(const std::string& line) {
  if (!line.empty() && !hears_of_holdups_.load(std::memory_order_relaxed)) {
    core_.Log(line);
  }
}

// Waits for the pushes in flight and deals with a step that is still open.
Status JobCore::SettleSteps(bool failed) {
  ledger_->Drain(failed ? kFailedDrain : core_.Deadline({}));
  const StepLedger::Steps steps = ledger_->steps();
  if (!spec_.sync.has_rounds() || steps.pushed <= steps.ended) return Status();
  const uint64_t clock = steps.pushed - 1;
  core_.Log(absl::StrCat("job ", spec_.name, ": rank ", rank_,
                         " leaves without ending step ", clock,
                         failed ? "; its pushes are discarded"
                                : "; its pushes are applied as one step"));
  if (failed) return Status();
  const Result<PushAck> ack =
      Push({}, {.clock = clock, .examples = steps.examples}).get();
  if (!ack.ok() || ack->dropped == 0) return ack.status();
  return Status(
      Code::kFailedPrecondition,
      absl::StrCat(
          "the pushes of step ", clock,
          " were dropped, because its round closed before the step was ended"),
      "end every step with clock()");
}

Status JobCore::Leave(const std::string& error,
                      std::optional<LeaveCause> cause) {
  if (Status refusal = CheckMayBlock(); !refusal.ok()) return refusal;
  {
    MutexLock lock(mu_);
    if (left_) return Status();
    left_ = true;
    if (!cause.has_value() && keeps_progress_) {
      cause = LeaveCause::kInterruption;
    }
  }
  const bool is_failure = !error.empty() && cause != LeaveCause::kInterruption;
  has_failed_.store(!error.empty(), std::memory_order_relaxed);
  const Status settled = SettleSteps(/*failed=*/!error.empty());
  pulls_->Close();
  if (BatchFeed* feed = StartedFeed()) feed->Close();
  if (listing_id_ != 0) {
    heartbeats_.Stop();
    // The coordinator records the steps only of a worker that it has listed.
    if (!is_heard_.load(std::memory_order_relaxed)) Beat();
  }
  // Report the final progress, so that the job's totals are complete.
  Beat(error, is_failure);
  if (listing_id_ != 0) return Status();
  auto request = MemberRequest<v1::LeaveJobRequest>();
  {
    MutexLock lock(mu_);
    has_said_goodbye_ = true;
    request.set_keeps_progress(keeps_progress_);
  }
  request.set_error(ErrorToSend(settled.ok() ? error : settled.message()));
  request.set_is_failure(is_failure || !settled.ok());
  const StepLedger::Steps steps = ledger_->steps();
  if (steps.ended == steps.acknowledged) request.set_clock(steps.ended);
  // The last member waits here until the servers have applied the last round.
  const absl::Duration timeout =
      error.empty() ? std::max(kLeaveTimeout, core_.Deadline({}))
                    : kLeaveTimeout;
  const Status left = FromAbsl(core_.control().LeaveJob(request, timeout),
                               absl::StrCat("leave job ", spec_.name));
  // The heartbeats continue until here, because an outage may delay the
  // request.
  heartbeats_.Stop();
  // A caller that has failed, or the destructor, may ignore the result.
  if (!error.empty() && left.code() == Code::kFailedPrecondition) {
    core_.Log(left.message());
  }
  return settled.ok() ? left : settled;
}

void JobCore::StartHeartbeats() {
  heartbeats_.Start("job-heartbeat", [this, every = HeartbeatEvery(spec_)] {
    Beat();
    return every;
  });
}

void JobCore::Beat(const std::optional<std::string>& error, bool is_failure) {
  MutexLock one_at_a_time(beat_mu_);
  auto request = MemberRequest<v1::WorkerHeartbeatRequest>();
  if (listing_id_ != 0) {
    if (!member()) return;
    v1::Listing& listing = *request.mutable_listing();
    listing.set_name(spec_.name);
    listing.set_id(listing_id_);
    listing.set_host(HostName());
    listing.set_pid(getpid());
    if (error.has_value()) listing.set_error(ErrorToSend(*error));
    listing.set_is_failure(is_failure);
  }
  request.set_omit_live_workers(true);
  request.set_ended_clock(ledger_->steps().ended);
  const uint64_t pulling = pulls_->PendingClock();
  request.set_awaited_clock(pulling -
                            std::min<uint64_t>(pulling, spec_.sync.staleness));
  uint64_t metrics_sent = 0;
  {
    MutexLock lock(mu_);
    ToProto(progress_, *request.mutable_progress());
    metrics_sent = run_notes_.Fill(request);
    // A coordinator that has restarted must come to the same stop_step.
    request.set_next_step(stop_step_.value_or(next_step_));
    request.set_is_holding(phase() == JobPhase::kStopped);
    activity_.Fill(core_.clock().Now(), *request.mutable_progress());
  }
  const absl::Duration timeout =
      std::clamp(absl::FromChrono(spec_.lease) / 3, kHeartbeatTimeout,
                 kHeartbeatTimeout + core_.control().slack());
  auto reply = core_.control().WorkerHeartbeat(request, timeout);
  is_heard_.store(reply.ok(), std::memory_order_relaxed);
  hears_of_holdups_.store(reply.ok() && (*reply)->reports_holdups(),
                          std::memory_order_relaxed);
  session_->set_awaits_peers(reply.ok() && (*reply)->reports_holdups() &&
                             !(*reply)->awaited().empty());
  if (reply.ok()) {
    LogWait(pulls_->NoteAwaited((*reply)->awaited()));
    const std::string line =
        holdup_log_.Note(spec_.name, (*reply)->holdup(), core_.clock().Now());
    if (!line.empty()) core_.Log(line);
    MutexLock lock(mu_);
    run_notes_.Acknowledge(metrics_sent);
    if (phase() != JobPhase::kStopped) {  // a listing may be made anew
      phase_.store(static_cast<JobPhase>(static_cast<int>((*reply)->phase())),
                   std::memory_order_relaxed);
    }
    // Without an agreement, stop_step is 0 and this worker stops at once.
    if (phase() == JobPhase::kStopped && !stop_step_.has_value() &&
        !(*reply)->awaits_holders()) {
      stop_step_ = (*reply)->stop_step();
    }
  } else if (absl::IsNotFound(reply.status()) ||
             (listing_id_ != 0 && absl::IsPermissionDenied(reply.status()))) {
    // For a listed worker, the coordinator is of a release without listings.
    MutexLock lock(mu_);
    if (!has_said_goodbye_) member_.store(false, std::memory_order_relaxed);
  }
  // Other failures: the coordinator is away; its leases freeze meanwhile.
}

}  // namespace paramo::client
