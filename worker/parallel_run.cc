// Sets up a worker for strategies pipeline and tensor.
#include <utility>

#include "common/base/status.h"
#include "worker/job_start.h"
#include "worker/parallel/parallel_trainer.h"
#include "worker/step/client_status.h"
#include "worker/step/dense_tensors.h"
#include "worker/step/stored/released_job.h"
#include "worker/step/trace.h"
#include "worker/worker.h"

namespace paramo {
namespace {

// Opens the tensors as tables of blocks, so that no request needs a whole one.
absl::StatusOr<std::vector<Table>> CreateBlockTables(Cluster& cluster,
                                                     const Workload& work) {
  PARAMO_ASSIGN_OR_RETURN(
      const std::vector<Tensor> tensors,
      CreateModelTensors(cluster, work.job, work.model->tensors()));
  std::vector<Table> tables;
  for (const Tensor& tensor : tensors) {
    Result<Table> table = cluster.OpenTable(tensor.name());
    PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
    tables.push_back(*std::move(table));
  }
  return tables;
}

}  // namespace

absl::Status RunParallel(const WorkerOptions& options,
                         const std::atomic<bool>& stop, bool& has_started) {
  if (!options.device.ordinals.empty() && !options.device.optional) {
    return absl::InvalidArgumentError(
        "strategies pipeline and tensor run on the CPU; omit --device");
  }
  PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectTrainer(options, stop));
  PARAMO_ASSIGN_OR_RETURN(const JobClaim claim,
                          JobClaim::Open(*cluster, options.job, stop));
  JobFile file = options.job;
  PARAMO_RETURN_IF_ERROR(
      AdoptReleasedSettings(*cluster, StoppedJob::kContinue, file));
  PARAMO_RETURN_IF_ERROR(
      CheckBeforeReading(*cluster, file, /*start_fingerprint=*/0));
  PARAMO_ASSIGN_OR_RETURN(const Workload work, OpenWorkload(std::move(file)));
  PARAMO_ASSIGN_OR_RETURN(const bool created,
                          CreateWorkerJob(*cluster, work, claim));
  PARAMO_ASSIGN_OR_RETURN(const Checkpoint checkpoint,
                          Checkpoint::Open(*cluster, work.job, created));
  PARAMO_ASSIGN_OR_RETURN(const auto tables, CreateBlockTables(*cluster, work));
  const auto train = [&](Job& job) {
    const auto trace = Trace::Open(options.trace_dir, work.job.job, job.rank());
    if (!trace.ok()) return LeaveJob(job, trace.status());
    const auto membership = MakeMembership(*cluster, job);
    const TrainerOptions common = {.work = &work,
                                   .job = membership.get(),
                                   .stop = &stop,
                                   .weights_file = options.weights_file,
                                   .slow_factor = options.slow_factor,
                                   .trace = trace->get()};
    ParallelTrainer trainer(common, checkpoint, tables);
    return LeaveJob(job, trainer.Run(*cluster, options.network));
  };
  has_started = true;
  PARAMO_RETURN_IF_ERROR(RunMemberships(*cluster, work, stop, train));
  return SaveIfRequested(*cluster, options, [&] {
    return PartCheckpoint::Export(tables, work.model->tensors(),
                                  options.weights_file);
  });
}

}  // namespace paramo
