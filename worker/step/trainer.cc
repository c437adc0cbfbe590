#include "worker/step/trainer.h"

#include <algorithm>
#include <chrono>
#include <cmath>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/check.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"
#include "worker/step/peer_wait_log.h"
#include "worker/step/state_scope.h"
#include "worker/step/whole_step.h"

namespace paramo {
namespace {

// How long a wait may overlook that somebody wants us to stop.
constexpr std::chrono::milliseconds kSlice{50};

// What is in flight when we stop gets this long to be answered.
constexpr std::chrono::milliseconds kStopGrace{1000};

// Under ssp, servers may hold the response to a push for 2 s, along with the
// pull that waits for other workers (docs/internals/data_path.md).
constexpr std::chrono::milliseconds kHeldStopGrace =
    kStopGrace + std::chrono::seconds(2);

// The grace after an error, when no launcher is counting the seconds.
constexpr std::chrono::milliseconds kErrorGrace{5000};

BatchId IdOf(BatchFeed::BatchRef ref) { return {ref.data_shard, ref.batch}; }

}  // namespace

void TrainerOptions::WarnIfGpuIsIdle(const StepTimes& step) const {
  if (idle_gpu == nullptr) return;
  if (const auto warning = idle_gpu->AddStep(step)) LogWarning("%s", *warning);
}

Trainer::Trainer(const TrainerOptions& options)
    : options_(options),
      file_(options.work->job),
      work_(*options.step),
      job_(*options.job),
      stats_at_start_(options.job->stats()),
      clock_(options.job->first_clock()),
      reader_(*options.work->train, plan_, file_.threads,
              std::bind_front(&StepWork::Prepare, options.step), staleness_),
      last_step_at_(time_.Now()) {
  for (int side = 0; side < CountSides(file_); ++side)
    pulls_.emplace_back(job_);
}

// The next membership reuses the buffers of all requests.
Trainer::~Trainer() {
  const auto has_ended = [](const StepPull& pull) {
    return !pull.is_pending() || pull.WaitFor(kStopGrace);
  };
  while (!pushes_.WaitForAll(kStopGrace) ||
         !std::ranges::all_of(pulls_, has_ended)) {
    if (has_failed_ || stopping()) return;
  }
}

bool Trainer::stopping() const {
  return options_.stop->load(std::memory_order_relaxed) ||
         job_.phase() == JobPhase::kStopped;
}

bool Trainer::stops_early() const {
  return options_.early_stopping != nullptr &&
         options_.early_stopping->StopsAt(clock_);
}

absl::StatusOr<Trainer::Ending> Trainer::Run() {
  const absl::Status status = Loop();
  last_report_at_ = -absl::InfiniteDuration();  // the last steps count too
  ReportProgress();
  if (status.ok()) return Ending::kDone;
  SettleLastPushes();
  if (stopping() || absl::IsCancelled(status)) {
    SaveResiduals();
    return Ending::kStopped;
  }
  // What a new membership mends: this one is over (a data or control call says
  // NOT_FOUND or FAILED_PRECONDITION), or a push is half done.
  if (!job_.member() || absl::IsAborted(status) ||
      absl::IsFailedPrecondition(status) || absl::IsUnavailable(status) ||
      absl::IsDeadlineExceeded(status)) {
    LogWarning("left behind: %s", ToString(status));
    SaveResiduals();
    return Ending::kLost;
  }
  if (absl::IsResourceExhausted(status)) SaveResiduals();
  has_failed_ = true;
  return status;
}

absl::Status Trainer::Loop() {
  job_.SetState(WorkerState::kStarting);
  PARAMO_RETURN_IF_ERROR(MeetAt("start"));
  if (options_.compression != nullptr) {
    PARAMO_RETURN_IF_ERROR(options_.compression->Start(work_.tensors()));
  }
  last_step_at_ = time_.Now();
  if (work_.is_dense()) StartPull(input_, side_, clock_);
  while (!stopping()) {
    ReportProgress();
    if (stops_early()) return Finish();
    PARAMO_RETURN_IF_ERROR(JoinSnapshot());
    const absl::Duration asked = time_.Now();
    const Result<BatchFeed::Item> item = job_.feed().Next(clock_, kSlice);
    // Other workers hold the remaining data.
    const bool waits = item.ok() && item->state == BatchFeed::State::kNotYet;
    times_.Add(waits ? StepPhase::kWait : StepPhase::kInput, asked,
               time_.Now());
    job_.SetState(waits                     ? WorkerState::kAwaitsWorkers
                  : progress_.examples == 0 ? WorkerState::kStarting
                                            : WorkerState::kBusy);
    if (item.status().code() == Code::kNotFound) {
      return absl::AbortedError(item.status().message());
    }
    if (item.status().code() == Code::kDeadlineExceeded) continue;
    if (!item.ok()) return FromClient(item.status());
    switch (item->state) {
      case BatchFeed::State::kBatch:
        PARAMO_RETURN_IF_ERROR(Step(IdOf(item->batch)));
        break;
      case BatchFeed::State::kUnfinished:
        PARAMO_RETURN_IF_ERROR(SettlePushes());
        break;
      case BatchFeed::State::kSkip:
        PARAMO_RETURN_IF_ERROR(SkipTo(item->skip_to));
        break;
      case BatchFeed::State::kNotYet:
        if (options_.early_stopping != nullptr) {
          PARAMO_RETURN_IF_ERROR(options_.early_stopping->Refresh());
        }
        break;
      case BatchFeed::State::kEnd:
        return Finish();
    }
  }
  PARAMO_RETURN_IF_ERROR(SettlePushes());
  return absl::CancelledError("asked to stop");
}

absl::Status Trainer::Step(BatchId id) {
  PARAMO_RETURN_IF_ERROR(Read(id));
  PARAMO_RETURN_IF_ERROR(Pull());
  if (stops_early()) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(EvaluateAtNewEpoch(id));
  if (staleness_ == 0) PullEarly();
  PARAMO_RETURN_IF_ERROR(PullAhead());
  PARAMO_ASSIGN_OR_RETURN(const double loss, Compute());
  PARAMO_RETURN_IF_ERROR(Push(id));

  progress_.examples += input_.batch.size;
  progress_.steps = clock_;
  shown_progress_.AddStep(plan_.EpochsBefore(id), input_.batch.size, loss);
  const absl::Duration now = time_.Now();
  options_.WarnIfGpuIsIdle(times_);
  meter_.Add(now, loss, now - last_step_at_, std::exchange(times_, {}));
  last_step_at_ = now;
  side_ = SideOf(1);
  if (work_.is_dense() && !orders_pulls_ && !pulls_[side_].is_pending()) {
    StartPull(input_, side_, clock_);
  }
  return absl::OkStatus();
}

absl::Status Trainer::Read(BatchId id) {
  const absl::Duration reading = time_.Now();
  std::vector<BatchId> upcoming;
  std::ranges::transform(job_.feed().Upcoming(reader_.depth()),
                         std::back_inserter(upcoming), IdOf);
  PARAMO_RETURN_IF_ERROR(reader_.Read(id, upcoming, input_));
  work_.Upload(input_);
  times_.Add(StepPhase::kInput, reading, time_.Now());
  return options_.work->device_status();
}

absl::Status Trainer::Pull() {
  if (pulls_[side_].is_early()) PARAMO_RETURN_IF_ERROR(AwaitPull(side_));
  if (!pulls_[side_].is_pending()) {
    if (orders_pulls_) PARAMO_RETURN_IF_ERROR(SettlePushes(staleness_));
    StartPull(input_, side_, clock_);
  }
  // The pulls that can start now share this wait.
  PARAMO_RETURN_IF_ERROR(PullAhead());
  PARAMO_RETURN_IF_ERROR(AwaitPull(side_));
  FaultPoint("worker.pull.after");
  if (options_.early_stopping != nullptr) {
    options_.early_stopping->TakePulled(side_);
  }
  return absl::OkStatus();
}

absl::Status Trainer::EvaluateAtNewEpoch(BatchId id) {
  // A stop may have interrupted the evaluation before this very batch.
  if (!epoch_ && id.batch == 0 && id.data_shard >= file_.workers) {
    epoch_ = plan_.EpochOf(id.data_shard - file_.workers);
  }
  const uint64_t epoch = input_.batch.epoch;
  const bool is_new = epoch > epoch_.value_or(epoch);
  epoch_ = std::max(epoch, epoch_.value_or(0));  // a takeover may go back
  return is_new ? EvaluateIfLowest(epoch) : absl::OkStatus();
}

// Each pull has the clock of its own step, so the servers enforce ssp's bound.
absl::Status Trainer::PullAhead() {
  for (size_t ahead = 1; ahead <= staleness_; ++ahead) {
    const int side = SideOf(ahead);
    if (pulls_[side].is_pending()) continue;
    PARAMO_RETURN_IF_ERROR(TakeAcks());
    // The step would lack the pushes in flight, and the steps up to itself.
    if (pushes_.size() + ahead > staleness_) break;
    const StepInput* input = Peek(ahead);
    if (input == nullptr) break;
    is_pulled_ahead_.set(side);
    StartPull(*input, side, clock_ + ahead);
  }
  return absl::OkStatus();
}

void Trainer::PullEarly() {
  const StepInput* next = work_.is_dense() ? nullptr : Peek(1);
  if (next == nullptr) return;
  const absl::Duration sending = time_.Now();
  pulls_[SideOf(1)].StartEarly(work_.PullParts(*next, SideOf(1)), clock_);
  times_.Add(StepPhase::kPull, sending, time_.Now());
}

absl::StatusOr<double> Trainer::Compute() {
  const absl::Duration computing = time_.Now();
  const double loss = work_.Gradients(input_, clock_, side_);
  PARAMO_RETURN_IF_ERROR(options_.work->device_status());
  if (options_.slow_factor > 1) {
    absl::SleepFor(slowdown_.DelayAfter(time_.Now() - computing));
  }
  times_.Add(StepPhase::kCompute, computing, time_.Now());
  if (!std::isfinite(loss)) {
    return absl::OutOfRangeError(
        absl::StrCat("the loss is not finite at step ", clock_,
                     "; lower optimizer.lr in the job file"));
  }
  return loss;
}

absl::Status Trainer::Push(BatchId id) {
  PARAMO_RETURN_IF_ERROR(SettlePushes(staleness_));
  const bool adds_pull = CarriesPulls(file_) && !stopping();
  const StepInput* next = adds_pull ? Peek(staleness_ + 1) : nullptr;
  if (next != nullptr) {  // an early pull may be pending
    PARAMO_RETURN_IF_ERROR(AwaitPull(SideOf(staleness_ + 1)));
  }
  std::vector<PushPart> parts = work_.PushParts(input_, side_);
  PARAMO_RETURN_IF_ERROR(AdmitStep(parts));
  StartPush(std::move(parts), static_cast<uint32_t>(input_.batch.size),
            MakeDataPosition(id.data_shard, id.batch + 1), next);
  return absl::OkStatus();
}

// Other workers hold all remaining data. One empty step ends every step below
// `clock`, so that they do not wait for this worker.
absl::Status Trainer::SkipTo(uint64_t clock) {
  PARAMO_RETURN_IF_ERROR(AwaitPull(side_));
  clock_ = clock - 1;
  StartPush({}, /*examples=*/0, /*data_position=*/0);
  return SettlePushes();
}

int Trainer::SideOf(size_t ahead) const {
  return static_cast<int>((side_ + ahead) % pulls_.size());
}

// The feed hands out leased batches in order, so the result is certain to be
// the input of that step of this trainer, unless it is null.
const StepInput* Trainer::Peek(size_t ahead) {
  const absl::Duration reading = time_.Now();
  const StepInput* next = reader_.Peek(ahead - 1);
  times_.Add(StepPhase::kInput, reading, time_.Now());
  return next;
}

std::vector<PullPart> Trainer::PreparePull(const StepInput& input, int side) {
  FaultPoint("worker.pull.before");
  std::vector<PullPart> parts = work_.PullParts(input, side);
  if (options_.early_stopping != nullptr) {
    parts.push_back(options_.early_stopping->part(side));
  }
  return parts;
}

void Trainer::StartPull(const StepInput& input, int side, uint64_t clock) {
  const absl::Duration sending = time_.Now();
  pulls_[side].Start(PreparePull(input, side), clock);
  times_.Add(StepPhase::kPull, sending, time_.Now());
}

// What was pulled is in the buffers after this. A pull that fails for the
// moment, because a server or a slow member is away, is made again.
absl::Status Trainer::AwaitPull(int side) {
  StepPull& pull = pulls_[side];
  const StateScope scope(job_, WorkerState::kAwaitsServers);
  for (;;) {
    if (!pull.is_pending()) return absl::OkStatus();
    const absl::Duration waiting = time_.Now();
    while (!pull.WaitFor(kSlice)) {
      if (stopping()) return absl::CancelledError("asked to stop");
      // If the push has failed, the round that this pull awaits stays open.
      PARAMO_RETURN_IF_ERROR(TakeAcks());
      PARAMO_RETURN_IF_ERROR(JoinSnapshot());  // a peer may be pausing for it
    }
    CountPull(time_.Now() - waiting);
    // The rows are valid only if the push that they follow has succeeded.
    if (orders_pulls_) PARAMO_RETURN_IF_ERROR(SettlePushes(staleness_));
    const absl::Status status = pull.TakeStatus();
    if (status.ok()) return absl::OkStatus();
    const bool may_pass =
        absl::IsUnavailable(status) || absl::IsDeadlineExceeded(status);
    if (!may_pass || !job_.member() || stopping()) return status;
    LogWarning("pulling at clock %d: %s; trying again", pull.clock(),
               ToString(status));
    pull.Retry();
  }
}

// Of the time that we stood here, what the sync policy made the pull wait is
// not the pull's. (It may have waited while we were computing: that costs
// nothing.)
void Trainer::CountPull(absl::Duration stood) {
  const absl::Duration parked = absl::FromChrono(job_.stats().parked);
  const absl::Duration wait =
      std::min(stood, parked - std::exchange(parked_before_, parked));
  const absl::Duration now = time_.Now();
  times_.Add(StepPhase::kWait, now - stood, now - stood + wait);
  times_.Add(StepPhase::kPull, now - stood + wait, now);
}

// A refusal here leaves nothing of the step on any shard, so a restart trains
// its batch exactly once.
absl::Status Trainer::AdmitStep(const std::vector<PushPart>& parts) {
  Future<Status> admission = job_.Admit(parts);
  if (!admission.valid()) return absl::OkStatus();
  const StateScope scope(job_, WorkerState::kAwaitsServers);
  while (!admission.wait_for(kSlice)) {
    if (stopping()) return absl::CancelledError("asked to stop");
  }
  return ExplainRefusal(admission.get(), clock_);
}

// Sends step clock_ and goes on to the next. The same requests pull for `next`,
// if it is given, which is the input of the first step that must see this one.
void Trainer::StartPush(std::vector<PushPart> parts, uint32_t examples,
                        uint64_t data_position, const StepInput* next) {
  PARAMO_CHECK(pushes_.size() <= staleness_);
  FaultPoint("worker.push.before");
  StepOptions step = WholeStep(clock_, examples);
  step.codec = file_.push_codec;
  step.data_position = data_position;
  step.pulled_ahead = examples > 0 && is_pulled_ahead_[side_];
  is_pulled_ahead_.reset(side_);
  const absl::Duration sending = time_.Now();
  if (options_.compression != nullptr && !parts.empty()) {
    parts = options_.compression->Compress(std::move(parts), clock_);
  }
  if (next == nullptr) {
    pushes_.Add(job_.Push(parts, step), step);
  } else {
    const int side = SideOf(staleness_ + 1);
    is_pulled_ahead_[side] = staleness_ > 0;
    std::span<const std::optional<KeyPlan>> only_keys;
    if (RefreshesOnlyOwnKeys(file_)) only_keys = input_.plans;
    pushes_.Add(pulls_[side].StartWithPush(PreparePull(*next, side), parts,
                                           step, only_keys),
                step);
  }
  times_.Add(StepPhase::kPush, sending, time_.Now());
  FaultPoint("worker.push.sent");
  progress_.clock = clock_;
  ++clock_;
}

// Waits for the responses to all pushes but the latest `keep`.
absl::Status Trainer::SettlePushes(size_t keep) {
  while (pushes_.size() > keep) {
    const StateScope scope(job_, WorkerState::kAwaitsServers);
    const absl::Duration waiting = time_.Now();
    while (!pushes_.WaitForOldest(kSlice)) {
      if (stopping()) return absl::CancelledError("asked to stop");
    }
    times_.Add(StepPhase::kPush, waiting, time_.Now());
    PARAMO_RETURN_IF_ERROR(TakeAck());
  }
  return absl::OkStatus();
}

// A batch whose push succeeds must be reported as trained however the loop has
// ended, or the next worker would train it again.
void Trainer::SettleLastPushes() {
  const auto stop_grace = orders_pulls_ ? kHeldStopGrace : kStopGrace;
  pushes_.Drain(stopping() ? stop_grace : kErrorGrace);
}

// Takes the responses that have arrived.
absl::Status Trainer::TakeAcks() {
  while (pushes_.is_oldest_answered()) PARAMO_RETURN_IF_ERROR(TakeAck());
  return absl::OkStatus();
}

// Requires that the oldest push has its response.
absl::Status Trainer::TakeAck() {
  PARAMO_ASSIGN_OR_RETURN(const PushAck ack, pushes_.TakeOldest());
  if (ack.dropped > 0 && ack.clock > clock_) {
    LogWarning("step %d came after its round had closed; going on at %d",
               clock_ - 1, ack.clock);
    clock_ = ack.clock;
  }
  return absl::OkStatus();
}

absl::Status Trainer::JoinSnapshot() {
  PushCompression* compression = options_.compression;
  if (compression == nullptr || !compression->snapshot_pending() ||
      !pushes_.WaitForAll(kStopGrace)) {
    return absl::OkStatus();
  }
  const StateScope scope(job_, WorkerState::kSaving);
  return compression->JoinSnapshot();
}

void Trainer::SaveResiduals() {
  if (options_.compression == nullptr || !job_.member()) return;
  const absl::Status status =
      !pushes_.WaitForAll(kStopGrace)
          ? absl::DeadlineExceededError("the last push has no response")
          : options_.compression->SaveForSuccessor();
  if (!status.ok()) LogWarning("cannot save residuals: %s", ToString(status));
}

absl::Status Trainer::MeetAt(const std::string& barrier) {
  const StateScope scope(job_, WorkerState::kAwaitsWorkers);
  PeerWaitLog log(file_.job, time_);
  while (!stopping()) {
    ReportProgress();
    const Status met = job_.Barrier(barrier, std::chrono::seconds(1));
    const absl::Status status = FromClient(met);
    if (status.ok()) return status;
    if (absl::IsNotFound(status)) return absl::AbortedError(status.message());
    const bool may_pass =
        absl::IsUnavailable(status) || absl::IsDeadlineExceeded(status);
    if (!may_pass) return status;
    log.Note(met.message(), [this] { return job_.Describe(); });
  }
  return absl::CancelledError("asked to stop");
}

}  // namespace paramo
