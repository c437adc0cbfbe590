#include "worker/step/job_identity.h"

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "worker/step/client_status.h"

namespace paramo {
namespace {

constexpr char kSplitByRowMark[] = ", split by row";

absl::StatusOr<uint64_t> ComputeFingerprint(const Workload& work) {
  if (work.shares != nullptr) return work.shares->layout().fingerprint;
  if (work.job.classifier()) return work.examples_fingerprint;
  Hasher128 hasher;
  const auto add = [&](const auto& items) {
    hasher.Update(items.data(), items.size() * sizeof(items[0]));
  };
  if (work.graph != nullptr) {
    add(work.graph->keys);
    add(work.graph->train);
    add(work.graph->held_out);
    return hasher.Digest().low;
  }
  for (const Dataset* data : {work.train.get(), work.test.get()}) {
    PARAMO_RETURN_IF_ERROR(ForEachBatch(*data, [&](const Batch& batch) {
      add(batch.features);
      add(batch.labels);
      return absl::OkStatus();
    }));
  }
  return hasher.Digest().low;
}

// Follows the fingerprint if earlier releases do not have the data's order.
// The coordinator reads it too (server/coordinator/jobs/definition.h).
std::string DescribeOrder(const Workload& work) {
  if (work.shares != nullptr) {
    return " in shares: " + work.shares->layout().description;
  }
  const bool blocks = work.job.partition == Partition::kBlocks &&
                      work.train->examples() > kWindowExamples;
  return blocks ? " in blocks" : "";
}

bool IsSuspendedWithFile(const JobReport& report, const JobFile& job) {
  return report.suspended &&
         report.spec.definition.starts_with(job.text + "\n# data fingerprint ");
}

bool IsUnfinished(const JobReport& report, StoppedJob stopped,
                  const JobFile& job) {
  return report.phase <= JobPhase::kRunning ||
         (stopped == StoppedJob::kContinue && IsSuspendedWithFile(report, job));
}

}  // namespace

absl::StatusOr<bool> HasStoppedJobOtherData(Cluster& cluster,
                                            const Workload& work) {
  const Result<JobReport> report = Job::Find(cluster, work.job.job);
  if (report.status().code() == Code::kNotFound) return false;
  PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
  if (!IsSuspendedWithFile(*report, work.job)) return false;
  PARAMO_ASSIGN_OR_RETURN(const auto own, DefinitionWithFingerprint(work));
  return own != report->spec.definition;
}

void WarnIfStoppedJobIsReplaced(Cluster& cluster, const JobFile& job,
                                bool has_other_data) {
  const Result<JobReport> report = Job::Find(cluster, job.job);
  if (!report.ok() || !report->suspended) return;
  if (!has_other_data && IsSuspendedWithFile(*report, job)) return;
  LogWarning(
      "job %s was stopped with %s, so a new job starts at the first example "
      "instead of continuing the stopped job",
      job.job, has_other_data ? "other data" : "another job file");
}

absl::Status KeepOrderOfUnfinishedJob(Cluster& cluster, StoppedJob stopped,
                                      JobFile& job) {
  if (job.partition != Partition::kBlocks) return absl::OkStatus();
  const Result<JobReport> report = Job::Find(cluster, job.job);
  if (report.status().code() == Code::kNotFound) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
  absl::string_view rest = report->spec.definition;
  if (IsUnfinished(*report, stopped, job) &&
      absl::ConsumePrefix(&rest, job.text) &&
      !absl::StrContains(rest, kSplitByRowMark) &&
      !absl::StrContains(rest, " in ")) {
    job.partition =
        job.example_format.csv() ? Partition::kWindowed : Partition::kRandom;
  }
  return absl::OkStatus();
}

absl::StatusOr<std::string> DefinitionWithFingerprint(const Workload& work) {
  PARAMO_ASSIGN_OR_RETURN(const uint64_t hash, ComputeFingerprint(work));
  const std::string fingerprint = absl::StrCat(
      "data fingerprint ",
      absl::Hex(hash + work.start_fingerprint, absl::kZeroPad16),
      work.start_fingerprint != 0 ? " with --load-weights" : "",
      work.job.example_format.split != SplitRule::kOrder ? kSplitByRowMark : "",
      DescribeOrder(work));
  LogInfo("%s", fingerprint);
  return absl::StrCat(work.job.text, "\n# ", fingerprint, "\n");
}

absl::StatusOr<UnfinishedJob> FindUnfinishedJob(Cluster& cluster,
                                                StoppedJob stopped,
                                                const JobFile& job) {
  const Result<JobReport> report = Job::Find(cluster, job.job);
  if (report.status().code() == Code::kNotFound) return UnfinishedJob::kNone;
  PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
  if (!IsUnfinished(*report, stopped, job)) return UnfinishedJob::kNone;
  absl::string_view rest = report->spec.definition;
  return absl::ConsumePrefix(&rest, job.text) &&
                 !absl::StrContains(rest, kSplitByRowMark)
             ? UnfinishedJob::kSplitByOrder
             : UnfinishedJob::kSplitByRow;
}

}  // namespace paramo
