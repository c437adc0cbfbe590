// The composition root of a worker: chooses the concrete parts, joins the job,
// and joins again when the cluster has given it up.
#include "worker/worker.h"

#include <algorithm>
#include <memory>
#include <optional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/time/clock.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/cluster.h"
#include "paramo/job.h"
#include "worker/data/stop_request.h"
#include "worker/job_start.h"
#include "worker/replicated/replicated_trainer.h"
#include "worker/step/client_status.h"
#include "worker/step/idle_gpu_warning.h"
#include "worker/step/job_identity.h"
#include "worker/step/job_tables.h"
#include "worker/step/membership.h"
#include "worker/step/step_work.h"
#include "worker/step/stored/cluster_model.h"
#include "worker/step/stored/released_job.h"
#include "worker/step/stored/stored_summary.h"
#include "worker/step/stored/schema_table.h"
#include "worker/step/stored/staged_weights.h"
#include "worker/step/stored/start_loss.h"
#include "worker/step/stored/survey_table.h"
#include "worker/step/trace.h"
#include "worker/step/trainer.h"
#include "worker/step/workload.h"

namespace paramo {
namespace {

// A worker that is given up this often is too slow or too far away to help.
constexpr int kMembershipsMax = 10;

// Of 10 s each, so that a worker can start while the coordinator is away.
constexpr int kConnectAttempts = 12;

constexpr absl::Duration kJoinAgain = absl::Seconds(1);
constexpr absl::Duration kLeavePoll = absl::Milliseconds(50);
constexpr int kLeavePollsMax = 1200;  // a minute

absl::StatusOr<Trainer::Ending> EndingOf(const absl::Status& error) {
  if (absl::IsCancelled(error)) return Trainer::Ending::kStopped;
  if (!absl::IsAborted(error) && !absl::IsUnavailable(error) &&
      !absl::IsDeadlineExceeded(error)) {
    return error;
  }
  LogWarning("preparing to train: %s", ToString(error));
  return Trainer::Ending::kLost;
}

absl::StatusOr<Trainer::Ending> JoinAndTrain(
    Cluster& cluster, const Workload& work, bool is_first,
    const std::function<absl::StatusOr<Trainer::Ending>(Job&)>& train) {
  const JobFile& file = work.job;
  // A live worker of a replaced job would hold up the start of its successor.
  if (const absl::Status held = CheckClaim(cluster, file); !held.ok()) {
    return EndingOf(held);
  }
  FaultPoint("worker.join.before");
  Result<std::unique_ptr<Job>> joined = Job::Join(cluster, file.job);
  // A peer that was stopped could not know that this worker was coming.
  if (is_first && joined.status().code() == Code::kNotFound) {
    PARAMO_RETURN_IF_ERROR(RecreateJob(cluster, work));
    joined = Job::Join(cluster, file.job);
  }
  if (absl::Status status = FromClient(joined.status()); !status.ok()) {
    if (!absl::IsUnavailable(status)) return status;
    // A server is away, whom a running job needs to say where we begin.
    LogWarning("joining: %s", ToString(status));
    absl::SleepFor(kJoinAgain);
    return Trainer::Ending::kLost;
  }
  std::unique_ptr<Job> job = *std::move(joined);
  (void)job->NameRun(RunNameOf(file));  // the names are valid
  if (const absl::Status held = ConfirmClaim(cluster, file); !held.ok()) {
    return LeaveJob(*job, EndingOf(held));
  }
  LogInfo("joined job %s as rank %d of %d, first step %d", file.job,
          job->rank(), file.workers, job->first_clock());
  return train(*job);
}

absl::StatusOr<Trainer::Ending> TrainAsMember(
    Cluster& cluster, Job& job, const TrainerOptions& common,
    const std::optional<Checkpoint>& checkpoint, const GroupOptions& network) {
  TrainerOptions options = common;
  const std::unique_ptr<Membership> membership = MakeMembership(cluster, job);
  options.job = membership.get();
  // Leave before the trainer's destructor waits for its requests: a pull may be
  // parked for a round that waits for this worker.
  if (checkpoint.has_value()) {
    ReplicatedTrainer trainer(options, *checkpoint);
    return LeaveJob(job, trainer.Run(cluster, network));
  }
  std::optional<PushCompression> compression;
  if (options.residuals != nullptr) {
    options.compression =
        &compression.emplace(cluster, options.work->job, *membership,
                             job.spec().lease, *options.residuals);
  }
  Trainer trainer(options);
  return LeaveJob(job, trainer.Run());
}

// Completes `work` together with the other members.
absl::Status Survey(Cluster& cluster, Job& job, Workload& work,
                    const std::atomic<bool>& stop) {
  if (work.train != nullptr) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(
      const SurveyExchange exchange,
      OpenSurveyTable(cluster, job, work.job.BookkeepingDurability(), stop));
  return SurveyWorkload(work, exchange);
}

// Gives the servers the rows and the summary that the job starts from.
absl::Status StartModel(ClusterModel& model, const Workload& work, Job& job,
                        const std::atomic<bool>& stop, StepWork& step) {
  PARAMO_RETURN_IF_ERROR(model.LoadFile(work.job));
  const absl::Status started = step.Start(job, stop);
  // The servers refuse a worker that was given up, which can join again.
  if (!started.ok()) PARAMO_RETURN_IF_ERROR(CheckMember(job, stop));
  return Annotate(started, "model.l2");
}

absl::Status SetStartLoss(Cluster& cluster, Job& job, Workload& work,
                          const std::atomic<bool>& stop) {
  // An abandoned job may have left the dense layers in their spare copy.
  const absl::Status published = Checkpoint::CheckPublished(cluster, work.job);
  if (!absl::IsFailedPrecondition(published)) PARAMO_RETURN_IF_ERROR(published);
  const bool has_model = published.ok() && work.job.example_format.earlier;
  PARAMO_ASSIGN_OR_RETURN(
      work.start_loss, AgreeOnStartLoss(cluster, job, work, has_model, stop));
  return absl::OkStatus();
}

// The last worker to leave drops the survey of a job that is over. It also
// deletes a job whose survey failed, so that the files can be corrected.
void RemoveSurvey(Cluster& cluster, const std::string& name) {
  const Result<JobReport> report = Job::Find(cluster, name);
  if (!report.ok()) return;
  if (report->phase > JobPhase::kRunning ||
      (report->spec.examples == 0 && Job::Withdraw(cluster, name).ok())) {
    DropSurveyTable(cluster, name).IgnoreError();
  }
}

// For a worker that has not evaluated the final weights.
absl::Status FetchAndSave(Cluster& cluster, StepWork& step,
                          const std::string& file) {
  if (step.is_dense()) {
    PARAMO_RETURN_IF_ERROR(FromClient(cluster.Pull(step.PullParts({}, 0))));
  }
  return step.Save(file);
}

// Lists the data, under the rules of the model that the job continues.
absl::StatusOr<Workload> ListForCluster(Cluster& cluster,
                                        const WorkerOptions& options,
                                        StoppedJob stopped,
                                        std::optional<ClusterModel>& model) {
  JobFile file = options.job;
  if (file.continues()) {
    PARAMO_ASSIGN_OR_RETURN(
        model, ClusterModel::Adopt(cluster, options.load_file, stopped, file));
  }
  PARAMO_RETURN_IF_ERROR(AdoptReleasedSettings(cluster, stopped, file));
  const uint64_t start_fingerprint = model ? model->ComputeFingerprint() : 0;
  PARAMO_RETURN_IF_ERROR(CheckBeforeReading(cluster, file, start_fingerprint));
  auto work = ListWorkload(std::move(file), options.device);
  if (work.ok()) work->start_fingerprint = start_fingerprint;
  return work;
}

// Strategies ps, allreduce and hybrid.
absl::Status RunDataParallel(const WorkerOptions& options,
                             const std::atomic<bool>& stop, bool& has_started) {
  // These outlive the cluster.
  Workload work;
  std::unique_ptr<StepWork> step;
  std::optional<EarlyStopping> early_stopping;

  PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectTrainer(options, stop));
  PARAMO_ASSIGN_OR_RETURN(const JobClaim claim,
                          JobClaim::Open(*cluster, options.job, stop));
  std::optional<ClusterModel> model;
  PARAMO_ASSIGN_OR_RETURN(
      work, ListForCluster(*cluster, options, StoppedJob::kContinue, model));
  PARAMO_ASSIGN_OR_RETURN(const bool is_new,
                          HasStoppedJobOtherData(*cluster, work));
  WarnIfStoppedJobIsReplaced(*cluster, work.job, is_new);
  if (is_new) {
    PARAMO_ASSIGN_OR_RETURN(
        work, ListForCluster(*cluster, options, StoppedJob::kReplace, model));
  }
  PARAMO_ASSIGN_OR_RETURN(
      const bool created,
      CreateWorkerJob(*cluster, work, claim, model ? &*model : nullptr));
  if (created && work.shares != nullptr) {
    PARAMO_RETURN_IF_ERROR(DropSurveyTable(*cluster, work.job.job));
  }
  TrainerOptions common;
  common.work = &work;
  common.stop = &stop;
  common.weights_file = options.weights_file;
  common.slow_factor = options.slow_factor;
  std::optional<Checkpoint> checkpoint;
  if (work.job.strategy != Strategy::kPs) {
    PARAMO_ASSIGN_OR_RETURN(checkpoint,
                            Checkpoint::Open(*cluster, work.job, created));
  }
  if (work.job.patience > 0) {
    PARAMO_ASSIGN_OR_RETURN(early_stopping,
                            EarlyStopping::Open(*cluster, work.job, created));
    common.early_stopping = &*early_stopping;
  } else if (created && model) {
    PARAMO_RETURN_IF_ERROR(
        EarlyStopping::DropAbandonedCopies(*cluster, work.job));
  }
  // Live workers have published the model. If they have another release, this
  // worker is refused when it joins, and must have changed nothing until then.
  bool defers_publish =
      model && work.shares == nullptr && HasLiveWorkers(*cluster, work.job);
  // Needs the data, which a job in shares has only after its survey.
  const auto open_model = [&]() -> absl::Status {
    if (step != nullptr) return absl::OkStatus();
    step = MakeStepWork(work);
    absl::Status opened = step->Open(*cluster);
    if (opened.ok() && model && !defers_publish) opened = model->Publish(work);
    if (!opened.ok()) step = nullptr;  // nothing has been pulled into it
    return opened;
  };
  if (work.shares == nullptr) {
    const absl::Status opened = open_model();
    if (created && absl::IsFailedPrecondition(opened)) {
      FromClient(Job::Withdraw(*cluster, work.job.job)).IgnoreError();
    }
    PARAMO_RETURN_IF_ERROR(opened);
    common.step = step.get();
  }
  std::optional<ResidualStore> residuals;
  if (work.job.compress.has_residuals) {
    PARAMO_ASSIGN_OR_RETURN(residuals,
                            ResidualStore::Open(*cluster, work.job, created));
    common.residuals = &*residuals;
  }

  IdleGpuWarning idle_gpu(work.job);
  bool has_failed_to_start = false;
  has_started = true;
  absl::Status status = RunMemberships(*cluster, work, stop, [&](Job& job) {
    if (common.step == nullptr) {
      absl::Status opened = Survey(*cluster, job, work, stop);
      if (opened.ok()) opened = open_model();
      if (opened.ok()) {  // last, so that RemoveSurvey deletes a refused job
        const JobSpec spec = JobSpecOf(work);
        opened =
            FromClient(job.SetData(spec.examples, spec.batch, spec.epochs));
      }
      if (!opened.ok()) return LeaveJob(job, EndingOf(opened));
      common.step = step.get();
    }
    if (defers_publish) {
      const absl::Status published = model->Publish(work);
      if (!published.ok()) return LeaveJob(job, EndingOf(published));
      defers_publish = false;
    }
    absl::Status loaded =
        model ? StartModel(*model, work, job, stop, *step) : absl::OkStatus();
    if (loaded.ok() && model) loaded = SetStartLoss(*cluster, job, work, stop);
    if (!loaded.ok()) {
      const auto ending = EndingOf(loaded);
      has_failed_to_start = !ending.ok();
      return LeaveJob(job, ending);
    }
    const auto trace = Trace::Open(options.trace_dir, work.job.job, job.rank());
    if (!trace.ok()) return LeaveJob(job, trace.status());
    common.trace = trace->get();
    if (work.devices != nullptr) common.idle_gpu = &idle_gpu;
    return TrainAsMember(*cluster, job, common, checkpoint, options.network);
  });
  if (status.ok() && early_stopping) early_stopping->DropCopies().IgnoreError();
  if (status.ok() && step != nullptr) {
    status = SaveIfRequested(*cluster, options, [&] {
      return FetchAndSave(*cluster, *step, options.weights_file);
    });
  }
  // Otherwise the job would refuse smaller data or other settings.
  if (has_failed_to_start) TryDeleteUntrainedJob(*cluster, work.job);
  if (model) DropCountsIfDone(*cluster, work.job).IgnoreError();
  if (work.shares != nullptr) RemoveSurvey(*cluster, work.job.job);
  return status;
}

}  // namespace

absl::Status RunWorker(const WorkerOptions& options,
                       const std::atomic<bool>& stop, bool& has_started) {
  if (options.record_schema) {
    PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectWorker(options));
    return RecordSchema(*cluster, options.job);
  }
  switch (options.job.strategy) {
    case Strategy::kFederated:
      return RunFederated(options, stop);
    case Strategy::kGossip:
      return RunGossip(options, stop);
    case Strategy::kPipeline:
    case Strategy::kTensor:
      return RunParallel(options, stop, has_started);
    default:
      return RunDataParallel(options, stop, has_started);
  }
}

absl::StatusOr<std::unique_ptr<Cluster>> ConnectWorker(
    const WorkerOptions& options) {
  ConnectOptions connect;
  connect.addresses = absl::StrJoin(options.addresses, ",");
  connect.tls_dir = tls::DirectoryOf(options.tls);
  connect.log = [](const std::string& line) { LogWarning("%s", line); };
  auto connected = Cluster::Connect(connect);
  if (!connected.ok()) return FromClient(connected.status());
  return *std::move(connected);
}

absl::StatusOr<std::unique_ptr<Cluster>> ConnectTrainer(
    const WorkerOptions& options, const std::atomic<bool>& stop) {
  auto cluster = ConnectWorker(options);
  for (int attempt = 1; attempt < kConnectAttempts; ++attempt) {
    if (!absl::IsUnavailable(cluster.status()) || stop) break;
    cluster = ConnectWorker(options);
  }
  if (cluster.ok()) {
    (*cluster)->AwaitCoordinator(kJobTimeoutDefault,
                                 [&stop] { return stop.load(); });
  }
  return cluster;
}

absl::StatusOr<bool> CreateWorkerJob(Cluster& cluster, const Workload& work,
                                     const JobClaim& claim,
                                     const ClusterModel* model) {
  JobSpec spec = JobSpecOf(work);
  PARAMO_ASSIGN_OR_RETURN(spec.definition, ChooseDefinition(cluster, work));
  PARAMO_RETURN_IF_ERROR(Checkpoint::CheckReadable(cluster, work.job));
  PARAMO_RETURN_IF_ERROR(CheckJobTables(cluster, work));
  DeferStops();
  PARAMO_RETURN_IF_ERROR(claim.Take(spec.definition));
  PARAMO_RETURN_IF_ERROR(ConvertReleasedJob(cluster, work));
  if (model != nullptr) {
    PARAMO_RETURN_IF_ERROR(model->PrepareIfNewJob(work.job));
  }
  auto created = cluster.CreateJob(spec);
  if (!created.ok()) return FromClient(created.status());
  LogIfModelContinues(cluster, work);
  PARAMO_RETURN_IF_ERROR(WarnOfDataLoss(cluster, work.job));
  return *created;
}

absl::Status RunMemberships(
    Cluster& cluster, const Workload& work, const std::atomic<bool>& stop,
    const std::function<absl::StatusOr<Trainer::Ending>(Job&)>& train) {
  const JobFile& file = work.job;
  for (int membership = 1; !stop; ++membership) {
    PARAMO_ASSIGN_OR_RETURN(
        const Trainer::Ending ending,
        JoinAndTrain(cluster, work, /*is_first=*/membership == 1, train));
    if (ending == Trainer::Ending::kDone) return absl::OkStatus();
    if (stop) break;
    if (ending == Trainer::Ending::kStopped) {
      LogInfo(
          "job %s was stopped by `paramo job stop`; start the workers again to "
          "continue it",
          file.job);
      return absl::OkStatus();
    }
    if (membership == kMembershipsMax) {
      const std::string error = absl::StrCat(
          "job ", file.job, " has given this worker up ", membership,
          " times; is the machine overloaded or the network slow?");
      (void)Job::ReportEnd(cluster, file.job, RunNameOf(file), error);
      return absl::AbortedError(error);
    }
    LogWarning("joining again");
  }
  if (TryDeleteUntrainedJob(cluster, file)) {
    return absl::CancelledError(
        absl::StrCat("stopped by a signal before the first step, so job ",
                     file.job, " was deleted"));
  }
  return absl::CancelledError(
      absl::StrCat("stopped by a signal before job ", file.job,
                   " was done; start the worker again to resume"));
}

absl::StatusOr<Trainer::Ending> LeaveJob(
    Job& job, absl::StatusOr<Trainer::Ending> ending) {
  std::string error;
  if (!ending.ok()) {
    error = ToString(ending.status());
  } else if (*ending == Trainer::Ending::kStopped) {
    error = "was asked to stop";
    job.KeepProgress();
  } else if (*ending == Trainer::Ending::kLost) {
    error = "lost its membership";
  }
  const Status left = job.Leave(
      error, ending.ok() ? LeaveCause::kInterruption : LeaveCause::kFailure);
  if (!left.ok() && job.member()) {
    LogWarning("leaving: %s", ToString(FromClient(left)));
  }
  return ending;
}

absl::Status SaveIfRequested(Cluster& cluster, const WorkerOptions& options,
                             const std::function<absl::Status()>& save) {
  if (!AwaitsWeights(options.weights_file)) return absl::OkStatus();
  // The workers of a stopped job write their last step before they leave.
  for (int poll = 0; poll < kLeavePollsMax; ++poll) {
    const Result<JobReport> report = Job::Find(cluster, options.job.job);
    if (!report.ok() || report->phase != JobPhase::kStopped) break;
    if (poll == 0)
      LogWarning("--save-weights: saving the model as it was stopped");
    if (std::ranges::none_of(report->workers, &WorkerReport::live)) break;
    absl::SleepFor(kLeavePoll);
  }
  absl::Status status = Checkpoint::CheckPublished(cluster, options.job);
  if (status.ok()) status = save();
  return Annotate(status, "--save-weights");
}

}  // namespace paramo
