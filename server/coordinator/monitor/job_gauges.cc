#include "server/coordinator/monitor/job_gauges.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <string>
#include <utility>

#include "common/base/limits.h"
#include "paramo/v1/monitor.pb.h"

namespace paramo {
namespace {

using Series = std::map<MetricLabels, double>;

constexpr char kJobLabel[] = "training_job";
// The final figures arrive as a run ends, and must last for several scrapes.
constexpr double kFinishedRunSeconds = 600;

// Adds the last value of each metric, unless a newer run has that series.
void AddHeldOut(const v1::Run& run, Series& series) {
  for (auto one = run.metrics().rbegin(); one != run.metrics().rend(); ++one) {
    series.try_emplace({{kJobLabel, run.job()}, {"name", one->name()}},
                       one->value());
  }
}

// Adds the means over the live workers that have timed a step.
void AddStepParts(const v1::JobReport& job, Series& series) {
  std::map<std::string, double> sums_ms;
  int count = 0;
  for (const v1::WorkerReport& worker : job.workers()) {
    const v1::WorkerProgress& progress = worker.progress();
    if (!worker.live() || !(progress.step_ms_p50() > 0)) continue;
    ++count;
    if (progress.input_ms() > 0) sums_ms["input"] += progress.input_ms();
    sums_ms["pull"] += progress.pull_ms();
    sums_ms["compute"] += progress.compute_ms();
    sums_ms["push"] += progress.push_ms();
    sums_ms["wait"] += progress.wait_ms();
  }
  for (const auto& [part, sum_ms] : sums_ms) {
    series[{{kJobLabel, job.spec().name()}, {"part", part}}] =
        sum_ms / count / 1e3;
  }
}

}  // namespace

JobGauges::JobGauges(MetricsRegistry& metrics)
    : workers_(metrics, "paramo_job_workers", "Live workers of a job."),
      loss_(metrics, "paramo_job_loss",
            "Recent training loss of a job, as a mean over its workers."),
      steps_(metrics, "paramo_job_steps", "Steps of a job's current run."),
      examples_(metrics, "paramo_job_examples",
                "Examples that a job's current run has trained."),
      step_seconds_(metrics, "paramo_job_step_seconds",
                    "Recent time of each part of a job's step, as a mean over "
                    "its workers."),
      held_out_(metrics, "paramo_job_held_out",
                "Latest figures of a job on held-out data.") {}

void JobGauges::Set(const v1::Overview& sample, const std::vector<RunPtr>& runs,
                    double now) {
  std::map<std::string, const v1::JobReport*> jobs;
  for (const v1::JobReport& job : sample.jobs()) {
    if (std::ranges::any_of(job.workers(), &v1::WorkerReport::live)) {
      jobs[job.spec().name()] = &job;
    }
  }
  Series workers;
  Series loss;
  Series steps;
  Series examples;
  Series step_seconds;
  Series held_out;
  for (auto entry = runs.rbegin();
       entry != runs.rend() && steps.size() < kJobGaugesMax; ++entry) {
    const v1::Run& run = **entry;
    const auto found = jobs.find(run.job());
    if (run.state() != v1::Run::RUNNING || found == jobs.end()) continue;
    const v1::JobReport& job = *found->second;
    const MetricLabels labels = {{kJobLabel, run.job()}};
    workers[labels] =
        std::ranges::count_if(job.workers(), &v1::WorkerReport::live);
    steps[labels] = run.steps();
    if (run.has_loss()) loss[labels] = run.loss();
    if (run.examples() > 0) examples[labels] = run.examples();
    AddStepParts(job, step_seconds);
    AddHeldOut(run, held_out);
  }
  for (auto entry = runs.rbegin(); entry != runs.rend(); ++entry) {
    const v1::Run& run = **entry;
    const MetricLabels labels = {{kJobLabel, run.job()}};
    if (run.state() != v1::Run::FINISHED || run.metrics().empty() ||
        std::abs(now - run.ended()) > kFinishedRunSeconds ||
        (steps.size() >= kJobGaugesMax && !steps.contains(labels))) {
      continue;
    }
    steps.try_emplace(labels, run.steps());  // Grafana lists the jobs by it
    AddHeldOut(run, held_out);
  }
  workers_.Set(std::move(workers));
  loss_.Set(std::move(loss));
  steps_.Set(std::move(steps));
  examples_.Set(std::move(examples));
  step_seconds_.Set(std::move(step_seconds));
  held_out_.Set(std::move(held_out));
}

}  // namespace paramo
