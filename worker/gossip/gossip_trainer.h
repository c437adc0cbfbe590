// The training loop of strategy gossip. See docs/strategies/gossip.md.
#pragma once

#include <atomic>
#include <cstdio>
#include <string>

#include "common/clock/clock.h"
#include "paramo/gossip.h"
#include "worker/gossip/peer_batches.h"
#include "worker/gossip/peer_model.h"
#include "worker/step/slowdown.h"
#include "worker/step/step_meter.h"
#include "worker/step/training_progress.h"

namespace paramo {

// Life: Run once. Borrows all it is given. Threads: one.
class GossipTrainer {
 public:
  struct Options {
    const Workload& work;
    PeerModel& model;
    Gossip& gossip;  // not yet joined
    const std::atomic<bool>& stop;
    std::FILE* json = nullptr;  // receives events as JSON Lines
    std::string weights_file;
    std::string trace_dir;
    double slow_factor = 1;
  };

  explicit GossipTrainer(const Options& options)
      : options_(options), batches_(options.work) {}

  // Errors: CANCELLED if stopped; those of Gossip::Join and PeerModel
  absl::Status Run();

 private:
  absl::Status Train();
  absl::Status Step(StepMeter& meter);
  absl::Status Evaluate();
  absl::Status Save() const;
  void Report(const char* event) const;

  const Options options_;
  const SteadyClock time_;
  Slowdown slowdown_{options_.slow_factor};
  PeerBatches batches_;

  uint64_t step_ = 0;
  double epoch_ = 0;
  uint64_t examples_ = 0;
  StepMeter::Summary recent_;
  TrainingProgress shown_progress_{options_.work.job.epochs,
                                   options_.work.job.workers, time_};
  double metric_ = 0;
  uint64_t metric_epoch_ = 0;
};

}  // namespace paramo
