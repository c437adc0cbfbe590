#include "server/coordinator/monitor/job_history_internal.h"

#include <cmath>

namespace paramo {

void JobHistory::Observe(const v1::JobReport& job, double now) {
  Sums sample = {.samples = 1, .time = now};
  for (const v1::WorkerReport& worker : job.workers()) {
    Advance(worker, now, sample);
  }
  if (sample.losses > 0 || sample.rates > 0) Append(sample);
}

// Rates use the heartbeats' times, because a step may span several samples.
void JobHistory::Advance(const v1::WorkerReport& worker, double now,
                         Sums& sample) {
  const v1::WorkerProgress& progress = worker.progress();
  const double heard = now - worker.silent_ms() / 1e3;
  Pace& pace = paces_[worker.worker()];
  if (progress.examples() != pace.examples) {
    Pace next = {.examples = progress.examples(), .at = heard};
    // A rank's next holder counts from zero again.
    if (pace.examples > 0 && next.examples > pace.examples && heard > pace.at) {
      next.seconds = heard - pace.at;
      next.rate = (next.examples - pace.examples) / next.seconds;
    }
    pace = next;
    // Workers that have no loss report 0.
    if (progress.loss() != 0 && std::isfinite(progress.loss())) {
      sample.loss += progress.loss();
      ++sample.losses;
    }
  }
  if (!worker.live() || pace.seconds == 0) return;
  sample.rates = 1;
  const bool stalled = now - pace.at > 1.5 * pace.seconds;
  if (!stalled) sample.rate += pace.rate;
}

void JobHistory::Append(const Sums& sample) {
  if (!points_.empty() && points_.back().samples < samples_per_point_) {
    return points_.back().Add(sample);
  }
  if (points_.size() == kPointsMax) {
    for (size_t i = 0; i < kPointsMax / 2; ++i) {
      points_[i] = points_[2 * i];
      points_[i].Add(points_[2 * i + 1]);
    }
    points_.resize(kPointsMax / 2);
    samples_per_point_ *= 2;
  }
  points_.push_back(sample);
}

void JobHistory::Fill(v1::Overview& overview) const {
  for (const Sums& sums : points_) {
    v1::JobPoint& point = *overview.add_history();
    point.set_time(sums.time / sums.samples);
    if (sums.losses > 0) point.set_loss(sums.loss / sums.losses);
    if (sums.rates > 0) point.set_examples_per_second(sums.rate / sums.rates);
  }
}

void JobHistory::Sums::Add(const Sums& other) {
  samples += other.samples;
  time += other.time;
  rates += other.rates;
  rate += other.rate;
  losses += other.losses;
  loss += other.loss;
}

}  // namespace paramo
