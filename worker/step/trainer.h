// The training loop of one membership in a job.
//
//   other threads | read and prepare t+2, t+3, ...                  |
//   this thread   | await pull t | compute t              | push t  |
//   network       |              | push t-1, and pull t+1 |         |
//
// Under async and ssp, a worker may pull ahead: the pulls of steps t+1 to t+k
// are then under way, where k is prefetch.staleness. Otherwise step t+1 must
// see step t. The pull is then an early one, and step t+1 fetches the rows
// again that have changed (StepPull). Where the servers would not hold a pull
// for the push that it must see, it travels with that push or waits for the
// response (docs/internals/worker.md).
//
// Under bsp a worker without data contributes empty steps, so that nobody
// waits for it and it is there to take over the data of one that dies.
#pragma once

#include <atomic>
#include <bitset>
#include <deque>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/clock/clock.h"
#include "paramo/job.h"
#include "worker/step/early_stopping.h"
#include "worker/step/idle_gpu_warning.h"
#include "worker/step/membership.h"
#include "worker/step/push_compression.h"
#include "worker/step/push_queue.h"
#include "worker/step/read_ahead.h"
#include "worker/step/sides.h"
#include "worker/step/slowdown.h"
#include "worker/step/step_meter.h"
#include "worker/step/step_pull.h"
#include "worker/step/step_work.h"
#include "worker/step/training_progress.h"
#include "worker/step/workload.h"

namespace paramo {

struct TrainerOptions {
  const Workload* work = nullptr;
  StepWork* step = nullptr;  // opened on the job's cluster
  Membership* job = nullptr;
  const std::atomic<bool>* stop = nullptr;  // set: end after this step
  std::string weights_file;                 // of the final weights, or empty
  double slow_factor = 1;                   // how often its computing time
  Trace* trace = nullptr;                   // optional
  // Set if the job's compression has residuals; the second only for ps.
  const ResidualStore* residuals = nullptr;
  PushCompression* compression = nullptr;
  EarlyStopping* early_stopping = nullptr;  // if the job has it
  IdleGpuWarning* idle_gpu = nullptr;       // if the worker has a GPU

  // Logs the warning of `idle_gpu` when it is due.
  void WarnIfGpuIsIdle(const StepTimes& step) const;
};

// Life: made for a membership, Run once. Threads: one; borrows all it is given.
class Trainer {
 public:
  enum class Ending {
    kDone,     // all data is read, the final metric is reported
    kStopped,  // by a person or a signal
    kLost,     // the membership is over, the job is not: join again
  };

  explicit Trainer(const TrainerOptions& options);
  // Waits for what is in flight, unless the worker is about to exit.
  ~Trainer();

  // Errors: what the cluster, the data or the model says, final ones only.
  absl::StatusOr<Ending> Run();

 private:
  absl::Status Loop();
  absl::Status Step(BatchId id);
  absl::Status SkipTo(uint64_t clock);
  absl::Status Finish();

  // The stages of a step, in order.
  absl::Status Read(BatchId id);
  absl::Status Pull();
  absl::Status EvaluateAtNewEpoch(BatchId id);
  absl::Status PullAhead();
  void PullEarly();
  absl::StatusOr<double> Compute();
  absl::Status Push(BatchId id);

  // `ahead` counts steps from the one being worked on.
  int SideOf(size_t ahead) const;
  const StepInput* Peek(size_t ahead);
  std::vector<PullPart> PreparePull(const StepInput& input, int side);
  void StartPull(const StepInput& input, int side, uint64_t clock);
  absl::Status AwaitPull(int side);
  void CountPull(absl::Duration stood);
  void StartPush(std::vector<PushPart> parts, uint32_t examples,
                 uint64_t data_position, const StepInput* next = nullptr);
  absl::Status AdmitStep(const std::vector<PushPart>& parts);
  absl::Status SettlePushes(size_t keep = 0);
  absl::Status TakeAcks();
  absl::Status TakeAck();
  void SettleLastPushes();
  absl::Status JoinSnapshot();
  void SaveResiduals();
  absl::Status MeetAt(const std::string& barrier);

  absl::Status EvaluateIfLowest(uint64_t epochs_done);
  absl::StatusOr<bool> TryToEnd();
  absl::Status Evaluate(double epochs_done, bool last = false);
  void ReportProgress();

  bool stopping() const;
  bool stops_early() const;

  // Fixed at construction.
  const TrainerOptions options_;
  const JobFile& file_;
  StepWork& work_;
  Membership& job_;
  const bool orders_pulls_ = MustOrderPulls(file_);
  const size_t staleness_ = file_.prefetch_staleness;
  const BatchPlan plan_ = file_.Plan(options_.work->train->examples());
  const SteadyClock time_;
  Slowdown slowdown_{options_.slow_factor};
  const ClusterStats stats_at_start_;

  uint64_t clock_;       // of the step being worked on
  int side_ = 0;         // its buffers
  std::deque<StepPull> pulls_;              // by side
  std::bitset<kSidesMax> is_pulled_ahead_;  // by side, until its push
  PushQueue pushes_{job_, file_.sync};      // at most staleness_ + 1
  bool has_failed_ = false;  // Run has returned an error
  ReadAhead reader_;
  StepInput input_;

  std::optional<uint64_t> epoch_;  // of the batch before
  StepTimes times_;                // of the step under way
  absl::Duration parked_before_;   // ClusterStats::parked, last time
  StepMeter meter_{options_.trace};
  WorkerProgress progress_;
  TrainingProgress shown_progress_{file_.epochs, file_.workers, time_};
  absl::Duration last_step_at_;
  absl::Duration last_report_at_ = -absl::InfiniteDuration();
};

}  // namespace paramo
