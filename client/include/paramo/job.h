// Taking part in a training job: a rank, a clock, data to read, and pushes
// that belong to steps.
//
//   cluster->CreateJob(spec);
//   auto job = Job::Join(*cluster, "fashion");
//   for (uint64_t clock = (*job)->first_clock(); ...; ++clock) {
//     (*job)->Pull(parameters, clock);         // bsp: waits for round clock-1
//     ... compute gradients of one batch ...
//     (*job)->Push(gradients, {.clock = clock, .examples = 128});
//   }
//   (*job)->Leave();
#pragma once

#include <chrono>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paramo/cluster.h"

namespace paramo {

namespace client {
class JobCore;
}

inline namespace sdk {

class BatchFeed;

// How long a worker waits for a live or missing peer; see Job::set_timeout.
inline constexpr std::chrono::minutes kJobTimeoutDefault{30};

// When contributions are applied and pulls answered. A clock is a worker's
// count of finished steps.
struct Sync {
  enum Kind {
    kAsync = 0,  // both at once
    // Contributions per round, when every live worker has given its own; a
    // pull at clock c waits until round c - 1 has closed.
    kBsp = 1,
    // Contributions at once; a pull at clock c waits until the slowest live
    // worker has finished c - staleness steps.
    kSsp = 2,
    // As bsp, but a round closes at `quorum` contributions, or `deadline`
    // after its first one with those it has.
    kRound = 3,
  };

  Sync(Kind k = kBsp) : kind(k) {}  // implicit: Sync::kAsync is a Sync

  // "async", "bsp", "bsp+1" (one backup worker: a round does not wait for the
  // last one, whose contribution is dropped; not repeatable), "ssp:2",
  // "round:3" (quorum 3), "round:3,500ms".
  // Errors: INVALID_ARGUMENT, with the forms
  static Result<Sync> Parse(const std::string& text);
  std::string ToString() const;

  // Whether contributions are kept for rounds.
  bool has_rounds() const { return kind == kBsp || kind == kRound; }

  Kind kind;
  uint32_t staleness = 0;                 // ssp
  uint32_t backup_workers = 0;            // bsp; below the number of workers
  uint32_t quorum = 0;                    // round; at least 1
  std::chrono::milliseconds deadline{0};  // round; 0 = none
};

// What a job is. Its data is cut into data shards, runs of consecutive batches
// of each epoch's shuffled order, which are handed to workers as leases.
// With `examples` and `batch` both 0 the data is unspecified; see Job::SetData.
struct JobSpec {
  std::string name = {};  // [a-z0-9][a-z0-9._-]{0,127}
  Sync sync = {};
  uint32_t workers = 1;  // members to wait for before a round closes
  uint32_t epochs = 1;
  uint64_t examples = 0;  // of one epoch
  uint32_t batch = 0;     // examples of one step of one worker
  uint32_t batches_per_data_shard = 1;
  // Silence after which a worker is dead. 0 = the job's lease, which for a new
  // job is the coordinator's --worker-lease. Job::spec() has the result.
  std::chrono::milliseconds lease{0};
  // The job file, for people and for reproducing the job.
  std::string definition = {};
};

enum class JobPhase {
  kWaiting = 0,  // for its workers
  kRunning = 1,
  kDone = 2,
  kStopped = 3,  // by a person
  kFailed = 4,   // only in state written by earlier releases
};

// Counters of one worker since it joined.
struct WorkerProgress {
  uint64_t clock = 0;
  uint64_t examples = 0;  // 0 = unknown
  double loss = 0;        // mean of the last second; 0 = unknown
  uint64_t pushes = 0;
  uint64_t pulls = 0;
  uint64_t push_bytes = 0;
  uint64_t pull_bytes = 0;
  double step_ms_p50 = 0;  // of the last second
  double step_ms_p99 = 0;
  std::string metric_name = {};  // set by the worker that evaluates
  double metric = 0;  // on held-out data, after `metric_epoch` epochs
  double metric_epoch = 0;
  // Where a step's time goes, means of the last second: waiting for the batch,
  // for parameters to be read and sent, computing, waiting for the answer to
  // the last push, waiting for other workers as the sync policy wants it.
  double input_ms = 0;
  double pull_ms = 0;
  double compute_ms = 0;
  double push_ms = 0;
  double wait_ms = 0;
  // For the history: first_clock() plus the steps that it has trained. With 0,
  // `clock` counts instead.
  uint64_t steps = 0;
};

// What a worker's training thread is doing; see Job::SetState.
enum class WorkerState {
  kUnknown = 0,
  kBusy = 1,  // with its own input or computation
  kAwaitsServers = 2,
  kAwaitsWorkers = 3,
  // Peers may wait for a worker in these states without a warning.
  kStarting = 4,
  kSaving = 5,
  kEvaluating = 6,
};

// A worker's place among peers that also meet outside the job.
struct WorkerPlace {
  std::optional<uint32_t> rank = {};  // by which its program knows it
  // Grows with each collective call that the worker begins, equally on all.
  // Workers with a higher value wait for those with the lowest.
  std::optional<uint64_t> collectives = {};
};

// A lease on data shard g of the job: epoch g / shards_per_epoch, batches
// [(g % shards_per_epoch) * batches_per_data_shard, ...) of its order, from
// `batches_done` on. Reported back as the position reached.
struct DataPosition {
  uint64_t data_shard = 0;
  uint32_t batches_done = 0;  // acknowledged pushes
  bool finished = false;
  // The clock after the step that carries its last batch; 0 = not begun.
  uint64_t end_clock = 0;
};

struct DataLeases {
  std::vector<DataPosition> leases = {};  // new ones
  // Nothing is left to hand out, and nothing held by others may come back.
  bool exhausted = false;
  std::chrono::milliseconds retry_after{0};  // when neither: all are leased
  uint64_t clock = 0;        // that a worker without data must reach
  std::string awaited = {};  // when neither: names the workers waited for
};

// What one step pushes besides its parts.
struct StepOptions {
  uint64_t clock = 0;
  uint32_t examples = 1;       // that the gradients are the mean of
  uint64_t data_position = 0;  // MakeDataPosition of the batch just used
  std::chrono::milliseconds deadline{0};  // 0 = ConnectOptions::deadline
  // False: more of this step follows, with the same clock and examples.
  bool ends_step = true;
  std::string codec = {};    // as in PushOptions
  bool is_admitted = false;  // likewise
  // The step's parameters were pulled before the previous step was pushed. The
  // servers add one clock to the staleness that they report for this step.
  bool pulled_ahead = false;
};

// The two results of Job::PushPullAsync. The arrays of both are in use until
// `pull` is ready, which is never before `push`.
struct PushPullFutures {
  Future<Result<PushAck>> push;
  Future<Status> pull;  // after a failed push, the rows are unspecified
};

constexpr uint64_t MakeDataPosition(uint64_t data_shard, uint32_t batches) {
  return data_shard << 32 | batches;
}

// The result of Job::CheckStop.
enum class StopVerdict {
  kContinue = 0,
  kUndecided = 1,  // the workers are agreeing on their last step; ask again
  kStop = 2,
};

// What the job looks like from outside, as `paramo status` shows it.
struct WorkerReport {
  uint32_t worker = 0;
  std::string host;
  int64_t pid = 0;
  bool live = false;
  std::string left_because;  // "done", "dead", or an error
  WorkerProgress progress;
  std::chrono::milliseconds silent{0};
};
struct JobReport {
  JobSpec spec;
  JobPhase phase = JobPhase::kWaiting;
  std::vector<WorkerReport> workers;
  uint64_t data_shards = 0;  // of all epochs
  uint64_t data_shards_finished = 0;
  uint64_t batches_repeated = 0;  // read again after a worker's death
  uint32_t deaths = 0;
  std::string error;  // why it failed
  std::string metric_name;
  double metric = 0;
  double metric_epoch = 0;
  uint64_t pushes = 0;  // sums over all workers, the dead too
  uint64_t pulls = 0;
  uint64_t push_bytes = 0;
  uint64_t pull_bytes = 0;
  uint64_t examples = 0;
  bool resumes = false;    // new workers skip data that is done
  bool suspended = false;  // stopped, and kept by Job::KeepProgress
  // The cluster's number for this job, or for the stopped one it continues.
  uint32_t first_job = 0;
};

// Says under which names `paramo history` shows a run. Either may be empty.
struct RunName {
  std::string model = {};  // UTF-8 of at most 128 bytes
  std::string label = {};  // UTF-8 of at most 800 bytes
  // The run starts from its beginning. Otherwise the worker continues the last
  // run of its job's name, if that run has the label and has not finished.
  bool begins_run = false;
  // The same in all workers and restarts of the run, and in no other run.
  // Unless it is 0, it decides in place of the label and `begins_run`.
  uint64_t id = 0;
  // The run finishes only with Job::ReportEnd, because work follows its job.
  bool reports_end = false;
};

// Why a worker leaves its job with an error.
enum class LeaveCause {
  // An error of its own. If no worker trains on, the run has failed.
  kFailure,
  // A signal, a stop or a lost membership, after which it may return.
  kInterruption,
};

// One membership in one job. A thread of its own sends heartbeats, so that a
// long computation is not taken for death. The destructor leaves the job with
// an error if Leave was not called.
//
// Once the Cluster is destroyed, calls fail with FAILED_PRECONDITION, and the
// membership ends with its lease. Threads: all methods from any.
class Job {
 public:
  // Returns once every server knows the member. If the job is full and one of
  // its members is silent, waits up to a lease to take that member's rank.
  // Errors: NOT_FOUND            no such job
  //         FAILED_PRECONDITION  it is over, or has all its workers
  static Result<std::unique_ptr<Job>> Join(Cluster& cluster,
                                           const std::string& name);
  // Shows a worker that needs no job in the list of jobs, so that it can report
  // its progress and be stopped. The result cannot pull, push, lease data or
  // meet peers. Returns at once.
  static std::unique_ptr<Job> List(Cluster& cluster, const std::string& name);
  // Removes a job with its clock and data position. Tables are not affected.
  // Errors: NOT_FOUND; FAILED_PRECONDITION  it has live members
  static Status Delete(Cluster& cluster, const std::string& name);
  // As Delete, for a worker that gives up its job before the first step. The
  // history keeps all runs of the job's name.
  static Status Withdraw(Cluster& cluster, const std::string& name);
  // Tells the history that a worker has started, before it creates the job.
  // If the worker dies, `paramo job stop` can then still end the run.
  // Errors: as ReportEnd
  static Status ReportStart(Cluster& cluster, const std::string& name,
                            const RunName& run);
  // Tells the history how a worker has ended that has neither joined the job
  // nor been listed. With an `error` the run has failed, and otherwise it has
  // finished. It has no effect while the job has live workers.
  // Errors: INVALID_ARGUMENT; UNAVAILABLE or DEADLINE_EXCEEDED after 2 s
  static Status ReportEnd(Cluster& cluster, const std::string& name,
                          const RunName& run, const std::string& error);
  // Describes a job without joining it. Errors: NOT_FOUND
  static Result<JobReport> Find(Cluster& cluster, const std::string& name);
  ~Job();
  Job(const Job&) = delete;
  Job& operator=(const Job&) = delete;

  uint32_t rank() const;
  uint64_t first_clock() const;  // of this member's first step
  const JobSpec& spec() const;

  // Sets how long the feed, and pulls and barriers without a deadline of their
  // own, wait for other workers. ConnectOptions::log names those every 10 s.
  // Call it before feed().
  void set_timeout(std::chrono::milliseconds timeout);

  // Specifies the data of a job that was created without; fields as in JobSpec.
  // Call it before feed(), and not concurrently with other methods.
  // Errors: INVALID_ARGUMENT; ALREADY_EXISTS  the job has other data
  Status SetData(uint64_t examples, uint32_t batch, uint32_t epochs);

  // This member's share of the data (paramo/batch_feed.h). The first call
  // starts leasing; do not mix it with LeaseData.
  BatchFeed& feed();

  // Parameters for step `clock`. Under bsp it waits until round clock - 1 has
  // closed. Otherwise as Cluster::Pull.
  // Errors: FAILED_PRECONDITION  no longer a member: join again
  // `codec`: as in PullOptions.
  Status Pull(std::span<const PullPart> parts, uint64_t clock,
              std::chrono::milliseconds deadline = {},
              const std::string& codec = {});
  Future<Status> PullAsync(std::span<const PullPart> parts, uint64_t clock,
                           std::chrono::milliseconds deadline = {},
                           const std::string& codec = {});
  // The same, but they return the rows and borrow nothing.
  Result<RowsByPart> PullRows(std::span<const RowsPart> parts, uint64_t clock,
                              std::chrono::milliseconds deadline = {},
                              const std::string& codec = {});
  Future<Result<RowsByPart>> PullRowsAsync(
      std::span<const RowsPart> parts, uint64_t clock,
      std::chrono::milliseconds deadline = {}, const std::string& codec = {});

  // All gradients of step `clock`, and its end: every shard of the cluster is
  // told, touched or not. Exactly once for each clock, in ascending order; what
  // is pushed before with `ends_step` false belongs to the step too.
  // After an error that is not kNo-applied the step may be half contributed:
  // leave (or let go of) this membership and join again.
  // Errors: as Cluster::Push; FAILED_PRECONDITION  no longer a member, or under
  //         plain bsp, gradients were dropped because this member had passed
  //         their clock
  Result<PushAck> Push(std::span<const PushPart> parts,
                       const StepOptions& options);
  Future<Result<PushAck>> PushAsync(std::span<const PushPart> parts,
                                    const StepOptions& options);

  // Push and then Pull in one round trip. The pull is for the next step if the
  // push ends this one, and sees the push as that Pull would. Errors: of both.
  PushPullFutures PushPullAsync(std::span<const PushPart> pushes,
                                std::span<const PullPart> pulls,
                                const StepOptions& options);

  // Reports positions of the leases held; takes new ones up to `want` held.
  Result<DataLeases> LeaseData(std::span<const DataPosition> positions,
                               uint32_t want);

  // Waits until every live member has come to barrier `name`, which may be used
  // repeatedly. Until its first step, a member that joined late passes once
  // through each barrier that the job has passed. `deadline` 0 = the timeout.
  // Errors: DEADLINE_EXCEEDED  with the ranks that are missing
  Status Barrier(const std::string& name, std::chrono::milliseconds deadline);

  // What the next heartbeat tells the coordinator.
  void Report(const WorkerProgress& progress);
  void ReportPlace(const WorkerPlace& place);

  // Says under which model and label `paramo history` shows this job's curves.
  // Either may be empty. A later job of the same name and label continues the
  // curves, unless this job has finished. Sends no request.
  // Errors: INVALID_ARGUMENT  not UTF-8, or over 128 and 800 bytes
  Status NameRun(const std::string& model, const std::string& label);
  Status NameRun(const RunName& name);
  // Adds a figure on held-out data to the curves, at the step of the last
  // Report. A value that is not finite is left out. A run keeps 16 names.
  // Report adds the metric of its argument in the same way.
  // Errors: INVALID_ARGUMENT  the name is empty, not UTF-8 or over 64 bytes
  Status ReportMetric(const std::string& name, double value,
                      std::optional<double> epoch = std::nullopt);

  // Says what the training thread does from now on, and returns the previous
  // state. Heartbeats carry it, so the coordinator can name the worker that the
  // others wait for while no step ends (docs/operate/monitoring.md). Sends no
  // request.
  WorkerState SetState(WorkerState state);

  // As of the last heartbeat. kStopped: end after the current step.
  JobPhase phase() const;
  // Tells whether to begin `step`. After a stop, all workers that call this
  // before each step get kStop at the same one. Sends no request.
  StopVerdict CheckStop(uint64_t step);
  // If the job is stopped when this worker leaves, the next job of the same
  // name and spec continues its steps and its data.
  void KeepProgress();
  // False once the coordinator has declared this member dead.
  bool member() const;

  // Ends the membership: nobody waits for this worker any more. `error` empty:
  // it has nothing left to do. Only the first call counts.
  // Acknowledged steps are applied in either case. Pushes of a step that was
  // not ended become a last step, or with `error` are discarded with a log
  // line. Errors: FAILED_PRECONDITION  acknowledged pushes may have been
  // discarded:
  //                              the member was declared dead, or came too late
  Status Leave(const std::string& error = "");
  // Without `cause`, an error is a failure unless KeepProgress was called.
  Status Leave(const std::string& error, LeaveCause cause);

  Result<JobReport> Describe();

 private:
  explicit Job(std::unique_ptr<client::JobCore> core);

  std::unique_ptr<client::JobCore> core_;
};

}  // namespace sdk
}  // namespace paramo
