#include "server/coordinator/history/run_recorder.h"

#include <algorithm>
#include <cmath>
#include <set>
#include <string>
#include <string_view>
#include <utility>

#include "common/base/clocks.h"
#include "common/base/limits.h"
#include "paramo/v1/control.pb.h"
#include "server/coordinator/history/job_facts.h"
#include "server/coordinator/history/thinning.h"
#include "server/coordinator/jobs/worker_steps.h"

namespace paramo {
namespace {

constexpr int kSourceWorkersMax = 4;
// Samples are half a second apart, so a longer gap is a jump of the date.
constexpr double kSampleGapSecondsMax = 60;

uint64_t FindFirstClock(const v1::JobReport& job) {
  std::optional<uint64_t> first;
  for (const v1::Member& member : job.state().members()) {
    if (member.first_clock() == kUndecidedRound) continue;
    first = std::min(first.value_or(UINT64_MAX), member.first_clock());
  }
  return first.value_or(0);
}

// A count falls when its worker is replaced, which takes nothing back.
void AddTotals(const v1::JobReport& job, v1::Run& run) {
  if (const uint64_t id = FindNaming(job).run_id()) run.set_run_id(id);
  v1::RunSource& source = *run.mutable_source();
  uint64_t clock = source.clock();
  source.set_job(job.state().id());
  if (IsOfWorkerProgram(job)) source.set_first_job(job.first_job());
  source.clear_join_ids();
  for (const v1::WorkerReport& worker : job.workers()) {
    clock = std::max(clock, CountSteps(worker.progress()));
    if (worker.live() && source.join_ids_size() < kSourceWorkersMax) {
      source.add_join_ids(worker.join_id());
    }
  }
  const uint64_t examples = std::max(source.examples(), job.examples());
  run.set_steps(run.steps() + clock - source.clock());
  run.set_examples(run.examples() + examples - source.examples());
  source.set_clock(clock);
  source.set_examples(examples);
}

void SetState(const v1::JobReport& job, double now, v1::Run& run) {
  run.set_state(RunStateOf(job));
  run.set_error(run.state() == v1::Run::FAILED ? job.error() : "");
  run.set_ended(run.state() == v1::Run::RUNNING ? 0 : now);
  run.clear_is_outdated();
}

// A worker counts the steps of its job, which may have begun before the run or
// continue the run.
uint64_t StepInRun(const v1::RunMetric& metric, const v1::Run& run) {
  if (!metric.has_worker_step()) return run.steps();
  const uint64_t sum = run.steps() + metric.worker_step();
  return sum - std::min(sum, run.source().clock());
}

bool HasRoomForName(const v1::Run& run, const std::string& name) {
  std::set<std::string_view> names = {name};
  for (const v1::RunMetric& known : run.metrics()) names.insert(known.name());
  return names.size() <= kRunMetricNamesMax;
}

}  // namespace

RunRecorder::RunRecorder(v1::Run run)
    : run_(std::make_shared<v1::Run>(std::move(run))),
      is_loaded_(run_->state() == v1::Run::RUNNING && run_->points_size() > 0) {
  NumberMetrics(*run_);
}

bool RunRecorder::IsFedBy(const v1::JobReport& job) const {
  const v1::RunSource& source = run_->source();
  const bool is_running = run_->state() == v1::Run::RUNNING;
  // A federation's id is a hash of its name.
  if (job.is_federation())
    return is_running && source.job() == job.state().id();
  if (!job.is_listing()) return source.job() == job.state().id();
  if (!is_running) return false;
  if (sampled_at_) return source.job() == job.state().id();
  // An earlier coordinator took the last sample.
  return std::ranges::any_of(job.workers(), [&](const auto& worker) {
    return std::ranges::contains(source.join_ids(), worker.join_id());
  });
}

void RunRecorder::Attach(const v1::JobReport& job,
                         const RunRecorder* previous) {
  const bool shares_job = previous != nullptr && previous->IsFedBy(job);
  v1::RunSource& source = *Edit().mutable_source();
  source.set_clock(shares_job ? previous->run_->source().clock()
                              : FindFirstClock(job));
  source.set_examples(shares_job ? previous->run_->source().examples() : 0);
  paces_.clear();
  is_loaded_ = false;
  sampled_at_.reset();
  last_point_samples_ = 0;
}

void RunRecorder::Observe(const v1::JobReport& job, double now) {
  v1::Run& run = Edit();
  SetState(job, now, run);
  if (std::exchange(is_loaded_, false)) {  // it trained without a coordinator
    const double outage = now - run.points().rbegin()->time();
    run.set_seconds(run.seconds() + std::max(outage, 0.0));
  }
  const double gap = now - sampled_at_.value_or(now);
  if (gap > 0 && gap < kSampleGapSecondsMax) {
    run.set_seconds(run.seconds() + gap);
  }
  sampled_at_ = now;
  if (run.state() != v1::Run::RUNNING) sampled_at_.reset();
  const uint64_t steps_before = run.steps();
  AddTotals(job, run);
  Means sample;
  bool has_stepped = false;
  for (const v1::WorkerReport& worker : job.workers()) {
    has_stepped |= Advance(worker, now, sample);
  }
  if (!has_stepped) sample.loss = {};
  if (const auto loss = sample.loss.value()) run.set_loss(*loss);
  if (sample.loss.count > 0 || sample.steps_per_second.count > 0 ||
      run.steps() > steps_before) {
    Append(sample, now, run);
  }
}

void RunRecorder::End(const v1::JobReport& job, double now) {
  SetState(job, now, Edit());
  is_loaded_ = false;
  sampled_at_.reset();
}

void RunRecorder::AddMetric(v1::RunMetric metric, double now) {
  metric.set_time(now);
  metric.set_step(StepInRun(metric, *run_));
  if (!HasRoomForName(*run_, metric.name()) || !repeats_.Admit(metric, *run_)) {
    return;
  }
  metric.clear_worker_step();
  AppendMetric(std::move(metric), Edit());
}

void RunRecorder::Outdate() { Edit().set_is_outdated(true); }

void RunRecorder::Interrupt() {
  Edit().set_state(v1::Run::INTERRUPTED);
  is_loaded_ = false;
  sampled_at_.reset();
}

void RunRecorder::Rename(const std::string& model, const std::string& job) {
  v1::Run& run = Edit();
  run.set_model(model);
  run.set_job(job);
}

bool RunRecorder::ThinTo(size_t count) {
  repeats_.Clear();
  const auto exceeds = [count](int size) {
    return std::cmp_greater(size, count);
  };
  if (!exceeds(run_->points_size()) && !exceeds(run_->metrics_size())) {
    return false;
  }
  v1::Run& run = Edit();
  while (exceeds(run.points_size())) HalvePoints(run);
  while (exceeds(run.metrics_size()) && HalveLongestMetric(run)) continue;
  last_point_samples_ = 0;
  return true;
}

v1::Run& RunRecorder::Edit() {
  run_ = std::make_shared<v1::Run>(*run_);
  return *run_;
}

// Returns whether the worker has stepped since the last sample. Rates use the
// heartbeats' times, because a step may span several samples.
bool RunRecorder::Advance(const v1::WorkerReport& worker, double now,
                          Means& sample) {
  const v1::WorkerProgress& progress = worker.progress();
  const double heard = now - worker.silent_ms() / 1e3;
  Pace& pace = paces_[worker.worker()];
  const bool has_stepped =
      progress.clock() != pace.clock || progress.examples() != pace.examples;
  if (has_stepped) {
    Pace next = {progress.clock(), progress.examples(), heard};
    // A rank's next holder counts from zero again.
    if (pace.clock + pace.examples > 0 && next.clock >= pace.clock &&
        next.examples >= pace.examples && heard > pace.at) {
      next.seconds = heard - pace.at;
      next.steps_per_second = (next.clock - pace.clock) / next.seconds;
      next.examples_per_second = (next.examples - pace.examples) / next.seconds;
    }
    pace = next;
  }
  // Workers that have no loss report 0. The loss of a dead worker is outdated.
  if ((worker.live() || worker.left_because() == "done" ||
       run_->state() != v1::Run::RUNNING) &&
      progress.loss() != 0 && std::isfinite(progress.loss())) {
    sample.loss.Add(progress.loss());
  }
  if (!worker.live() || pace.seconds == 0) return has_stepped;
  const bool stalled = now - pace.at > std::max(1.5 * pace.seconds, 1.0);
  sample.steps_per_second.Add(stalled ? 0 : pace.steps_per_second);
  if (pace.examples > 0) {
    sample.examples_per_second.Add(stalled ? 0 : pace.examples_per_second);
  }
  return has_stepped;
}

void RunRecorder::Append(const Means& sample, double now, v1::Run& run) {
  if (last_point_samples_ == 0) {
    if (std::cmp_greater_equal(run.points_size(), kRunPointsMax)) {
      HalvePoints(run);
    }
    run.add_points();
    last_point_ = {};
  }
  if (++last_point_samples_ >= run.source().samples_per_point()) {
    last_point_samples_ = 0;
  }
  last_point_.loss.Add(sample.loss.value());
  last_point_.steps_per_second.Add(sample.steps_per_second.value());
  if (sample.examples_per_second.count > 0) {
    last_point_.examples_per_second.Add(sample.examples_per_second.sum);
  }
  v1::JobPoint& point = *run.mutable_points()->rbegin();
  point.set_time(now);
  point.set_step(run.steps());
  point.set_examples(run.examples());
  if (const auto loss = last_point_.loss.value()) point.set_loss(*loss);
  if (const auto rate = last_point_.steps_per_second.value()) {
    point.set_steps_per_second(*rate);
  }
  if (const auto rate = last_point_.examples_per_second.value()) {
    point.set_examples_per_second(*rate);
  }
}

void RunRecorder::Mean::Add(std::optional<double> value) {
  count += value.has_value();
  sum += value.value_or(0);
}

std::optional<double> RunRecorder::Mean::value() const {
  return count == 0 ? std::nullopt : std::optional(sum / count);
}

}  // namespace paramo
