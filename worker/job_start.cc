#include "worker/job_start.h"

#include <algorithm>
#include <chrono>

#include "absl/strings/str_join.h"
#include "common/base/status.h"
#include "common/config/paths.h"
#include "common/text/run_label.h"
#include "common/tls/credentials.h"
#include "common/transport/server/advertise.h"
#include "worker/data/cell_text.h"
#include "worker/replicated/checkpoint.h"
#include "worker/step/client_status.h"
#include "worker/step/job_identity.h"
#include "worker/step/job_tables.h"
#include "worker/step/stored/job_claim.h"
#include "worker/step/stored/stored_summary.h"
#include "worker/step/stored/survey_table.h"

namespace paramo {
namespace {

// A worker that has failed must not seem to hang if the cluster is away too.
constexpr std::chrono::seconds kFailedStartTimeout(2);

bool IsAttended(const JobReport& report) {
  return std::ranges::any_of(report.workers, &WorkerReport::live);
}

// Whether the coordinator will refuse a worker of `job`, whatever its data is.
// A job that has trained all its data is about to give up its name.
bool IsUnderWayWithOtherFile(const JobReport& report, const JobFile& job) {
  const bool is_ending = report.data_shards > 0 &&
                         report.data_shards_finished == report.data_shards;
  return report.phase <= JobPhase::kRunning && !is_ending &&
         (report.resumes || report.examples > 0 || IsAttended(report)) &&
         !HasSettings(report, job);
}

// Asks the coordinator, which names the differences and their remedies.
absl::Status CheckJobFile(Cluster& cluster, const Workload& work) {
  const Result<JobReport> report = Job::Find(cluster, work.job.job);
  if (!report.ok() || !IsUnderWayWithOtherFile(*report, work.job)) {
    return absl::OkStatus();
  }
  JobSpec spec = JobSpecOf(work);
  spec.definition = work.job.text;
  const Result<bool> created = cluster.CreateJob(spec);
  // The other job has just ended, and this one lacks the data's fingerprint.
  if (created.ok() && *created) {
    return FromClient(Job::Withdraw(cluster, spec.name));
  }
  const absl::Status status = FromClient(created.status());
  return absl::IsAlreadyExists(status) ? status : absl::OkStatus();
}

// The other strategies keep their position in the checkpoint, and a restored or
// continued job has no counters that would show it.
bool MayHaveCheckpoint(Cluster& cluster, const JobFile& job) {
  if (job.strategy == Strategy::kPs) return false;
  const auto record = Checkpoint::FindRecord(cluster, job);
  return !record.ok() || record->step > 0;
}

}  // namespace

absl::Status CheckTrainingFlags(const WorkerOptions& options) {
  if (options.record_schema) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(
      CheckCanMakeDirectory("--trace-dir: cannot write to", options.trace_dir));
  const Strategy strategy = options.job.strategy;
  if (strategy == Strategy::kPs || strategy == Strategy::kFederated) {
    return absl::OkStatus();
  }
  const GroupOptions& network = options.network;
  const bool may_expose = network.insecure_listen || options.tls != nullptr;
  return ChooseListenAddress(network.listen, may_expose, /*peers=*/{}).status();
}

absl::Status CheckBeforeReading(Cluster& cluster, const JobFile& job,
                                uint64_t start_fingerprint) {
  Workload work;
  work.job = job;
  work.start_fingerprint = start_fingerprint;
  if (job.dense()) {
    work.compute = MakeCpuCompute(job.threads);
    work.model = MakeMlp(job.layers, *work.compute);
  }
  PARAMO_RETURN_IF_ERROR(Checkpoint::CheckReadable(cluster, job));
  PARAMO_RETURN_IF_ERROR(CheckJobTables(cluster, work));
  return CheckJobFile(cluster, work);
}

bool HasLiveWorkers(Cluster& cluster, const JobFile& job) {
  const Result<JobReport> report = Job::Find(cluster, job.job);
  return report.ok() && IsAttended(*report);
}

JobSpec JobSpecOf(const Workload& work) {
  const JobFile& file = work.job;
  JobSpec spec;
  spec.name = file.job;
  spec.sync = file.sync;
  spec.lease = file.lease;
  spec.workers = static_cast<uint32_t>(file.workers);
  spec.epochs = static_cast<uint32_t>(file.epochs);
  spec.batches_per_data_shard =
      static_cast<uint32_t>(file.batches_per_data_shard);
  if (work.train == nullptr) return spec;
  spec.examples = work.train->examples();
  // Workers that share a model each report a share of its batch.
  spec.batch = static_cast<uint32_t>(
      std::max<size_t>(1, file.worker_batch() / file.parallel.parts));
  return spec;
}

RunName RunNameOf(const JobFile& job, uint64_t run_id) {
  return {.model = job.table_prefix,
          .label = MakeRunLabel(job.data_file),
          .begins_run = true,
          .id = run_id,
          .reports_end = job.release.is_set()};
}

void ReportFailedStart(const WorkerOptions& options,
                       const absl::Status& error) {
  const Strategy strategy = options.job.strategy;
  if (options.record_schema || strategy == Strategy::kFederated ||
      strategy == Strategy::kGossip) {
    return;
  }
  ConnectOptions connect;
  connect.addresses = absl::StrJoin(options.addresses, ",");
  connect.tls_dir = tls::DirectoryOf(options.tls);
  connect.timeout = kFailedStartTimeout;
  connect.log = [](const std::string&) {};
  const auto cluster = Cluster::Connect(connect);
  if (!cluster.ok()) return;
  (void)Job::ReportEnd(**cluster, options.job.job, RunNameOf(options.job),
                       ToString(WithoutCells(error)));
}

bool TryDeleteUntrainedJob(Cluster& cluster, const JobFile& job) {
  const Result<JobReport> report = Job::Find(cluster, job.job);
  if (!report.ok() || report->phase > JobPhase::kRunning ||
      !HasSettings(*report, job) || IsAttended(*report) ||
      HasProgress(*report) || MayHaveCheckpoint(cluster, job)) {
    return false;
  }
  // The coordinator refuses if a worker has joined meanwhile.
  if (!Job::Withdraw(cluster, job.job).ok()) return false;
  DropSurveyTable(cluster, job.job).IgnoreError();
  if (job.l2 > 0) DropCountsIfUnused(cluster, job).IgnoreError();
  // Otherwise the model's next job would wait for this one to start.
  ConfirmClaim(cluster, job).IgnoreError();
  return true;
}

absl::Status RecreateJob(Cluster& cluster, const Workload& work) {
  JobSpec spec = JobSpecOf(work);
  PARAMO_ASSIGN_OR_RETURN(spec.definition, ChooseDefinition(cluster, work));
  return FromClient(cluster.CreateJob(spec).status());
}

}  // namespace paramo
