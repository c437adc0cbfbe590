// The machinery behind a Job: its membership, session and heartbeats.
#pragma once

#include <atomic>
#include <map>
#include <memory>
#include <optional>
#include <string>

#include "client/core/core.h"
#include "client/core/delivery/session.h"
#include "client/core/job/activity.h"
#include "client/core/job/peer_wait.h"
#include "client/core/job/run_notes.h"
#include "client/core/job/step_ledger.h"
#include "common/base/mutex.h"
#include "common/base/periodic_thread.h"
#include "paramo/batch_feed.h"
#include "paramo/job.h"

namespace paramo::client {

// Life: made by Job::Join or Job::List; the destructor stops the heartbeats and
// leaves.
// Threads: any.
class JobCore {
 public:
  static Result<std::unique_ptr<JobCore>> Join(Core& core,
                                               const std::string& name);
  static std::unique_ptr<JobCore> List(Core& core, const std::string& name);
  static Status ReportStart(Core& core, const std::string& name,
                            const RunName& run);
  static Status ReportEnd(Core& core, const std::string& name,
                          const RunName& run, const std::string& error);
  ~JobCore();

  Core& core() { return core_; }
  const JobSpec& spec() const { return spec_; }
  uint32_t rank() const { return rank_; }
  uint64_t first_clock() const { return first_clock_; }
  JobPhase phase() const { return phase_.load(std::memory_order_relaxed); }
  bool member() const {
    return member_.load(std::memory_order_relaxed) && core_.CheckOpen().ok();
  }

  // As the methods of Job.
  void set_timeout(std::chrono::milliseconds timeout) { timeout_ = timeout; }
  Status SetData(uint64_t examples, uint32_t batch, uint32_t epochs);
  BatchFeed& feed();
  Future<Status> Pull(std::span<const PullPart> parts, const CallOptions& call);
  Future<Result<PushAck>> Push(std::span<const PushPart> parts,
                               const StepOptions& step);
  PushPullFutures PushPull(std::span<const PushPart> pushes,
                           std::span<const PullPart> pulls,
                           const StepOptions& step);
  Result<DataLeases> LeaseData(std::span<const DataPosition> positions,
                               uint32_t want, std::optional<uint64_t> clock,
                               absl::Duration timeout);
  Status Barrier(const std::string& name, std::chrono::milliseconds deadline);
  void Report(const WorkerProgress& progress);
  StopVerdict CheckStop(uint64_t step);
  void KeepProgress();
  void ReportPlace(const WorkerPlace& place);
  Status NameRun(const RunName& name);
  Status ReportMetric(const std::string& name, double value,
                      std::optional<double> epoch);
  WorkerState SetState(WorkerState state);
  Status Leave(const std::string& error, std::optional<LeaveCause> cause);

 private:
  explicit JobCore(Core& core) : core_(core) {}

  struct BarrierUse {
    uint64_t passed = 0;     // generations, by the job
    bool inherited = false;  // all of them before this member joined
  };

  template <typename Request>
  Request MemberRequest() const;
  BatchFeed* StartedFeed();
  CallOptions BeginPush(const StepOptions& step);
  Future<Result<PushAck>> Track(Future<Result<PushAck>> push,
                                const StepOptions& step);
  Status SettleSteps(bool failed);
  void StartHeartbeats();
  // Sends a heartbeat. With `error`, it takes a listed worker off the list.
  void Beat(const std::optional<std::string>& error = std::nullopt,
            bool is_failure = false);
  uint64_t CountSteps() const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void LogWait(const std::string& line);

  Core& core_;
  // Shared with the Cluster, which this object may outlive.
  const std::shared_ptr<Core> shared_core_ = core_.shared_from_this();
  std::shared_ptr<Session> session_;    // shared with calls in flight
  std::shared_ptr<StepLedger> ledger_;  // likewise
  std::shared_ptr<GatedPulls> pulls_;   // likewise
  JobSpec spec_;
  uint32_t job_ = 0;
  uint64_t listing_id_ = 0;  // nonzero for a worker that is only listed
  uint32_t rank_ = 0;
  uint64_t first_clock_ = 0;
  std::atomic<std::chrono::milliseconds> timeout_{kJobTimeoutDefault};

  // Written by the heartbeat thread, read by any. Relaxed: they order nothing.
  std::atomic<JobPhase> phase_{JobPhase::kWaiting};
  std::atomic<bool> member_{true};
  std::atomic<bool> has_failed_{false};  // it leaves with an error; relaxed
  std::atomic<bool> hears_of_holdups_{false};
  std::atomic<bool> is_heard_{false};  // the last heartbeat succeeded; relaxed

  // Held throughout Beat, and taken before `mu_`. Otherwise a periodic
  // heartbeat could arrive after the last one and replace its progress.
  Mutex beat_mu_;
  HoldupLog holdup_log_ ABSL_GUARDED_BY(beat_mu_);

  PeriodicThread heartbeats_;  // stopped by Leave
  Mutex mu_;
  bool left_ ABSL_GUARDED_BY(mu_) = false;
  bool has_said_goodbye_ ABSL_GUARDED_BY(mu_) = false;
  bool keeps_progress_ ABSL_GUARDED_BY(mu_) = false;
  // The first step that CheckStop has not allowed, and that it will not allow.
  uint64_t next_step_ ABSL_GUARDED_BY(mu_) = 0;
  std::optional<uint64_t> stop_step_ ABSL_GUARDED_BY(mu_);
  WorkerProgress progress_ ABSL_GUARDED_BY(mu_);
  ActivityClock activity_ ABSL_GUARDED_BY(mu_);
  RunNotes run_notes_ ABSL_GUARDED_BY(mu_);
  std::map<std::string, BarrierUse> barriers_ ABSL_GUARDED_BY(mu_);
  // Last, because its thread uses the members above.
  std::unique_ptr<BatchFeed> feed_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo::client
