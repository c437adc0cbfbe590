#include "worker/step/job_identity.h"

#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "worker/step/client_status.h"

namespace paramo {
namespace {

constexpr char kFingerprintMark[] = "\n# data fingerprint ";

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

// Follows the fingerprint, so that all workers have the same order of the data.
// The coordinator reads it too (server/coordinator/jobs/definition.h).
std::string DescribeOrder(const Workload& work) {
  if (work.shares != nullptr) {
    return " in shares: " + work.shares->layout().description;
  }
  const bool blocks = work.job.partition == Partition::kBlocks &&
                      work.train->examples() > kWindowExamples;
  return blocks ? " in blocks" : "";
}

absl::string_view JobFileOf(absl::string_view definition) {
  return definition.substr(0, definition.rfind(kFingerprintMark));
}

bool IsSuspendedWithFile(const JobReport& report, const JobFile& job) {
  return report.suspended && !FingerprintOf(report.spec.definition).empty() &&
         HasSettings(report, job);
}

}  // namespace

absl::string_view FingerprintOf(absl::string_view definition) {
  return definition.substr(JobFileOf(definition).size());
}

bool HasSettings(const JobReport& report, const JobFile& job) {
  return HaveSameSettings(JobFileOf(report.spec.definition), job.text);
}

absl::StatusOr<bool> IsStoppedWithWork(const JobReport& report,
                                       const Workload& work) {
  if (!IsSuspendedWithFile(report, work.job)) return false;
  PARAMO_ASSIGN_OR_RETURN(const auto own, DefinitionWithFingerprint(work));
  return FingerprintOf(own) == FingerprintOf(report.spec.definition);
}

absl::StatusOr<bool> HasStoppedJobOtherData(Cluster& cluster,
                                            const Workload& work) {
  const Result<JobReport> report = Job::Find(cluster, work.job.job);
  if (report.status().code() == Code::kNotFound) return false;
  PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
  if (!IsSuspendedWithFile(*report, work.job)) return false;
  PARAMO_ASSIGN_OR_RETURN(const bool is_same, IsStoppedWithWork(*report, work));
  return !is_same;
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

absl::StatusOr<std::string> DefinitionWithFingerprint(const Workload& work) {
  PARAMO_ASSIGN_OR_RETURN(const uint64_t hash, ComputeFingerprint(work));
  const ExampleFormat& format = work.job.example_format;
  const std::string fingerprint = absl::StrCat(
      "data fingerprint ",
      absl::Hex(hash + work.start_fingerprint, absl::kZeroPad16),
      work.start_fingerprint != 0 ? " with --load-weights" : "",
      format.split != SplitRule::kOrder ? kSplitByRowMark : "",
      work.job.continues() && !format.has_first_layout ? kSecondLayoutMark : "",
      DescribeOrder(work));
  LogInfo("%s", fingerprint);
  return absl::StrCat(work.job.text, "\n# ", fingerprint, "\n");
}

absl::StatusOr<std::string> ChooseDefinition(Cluster& cluster,
                                             const Workload& work) {
  PARAMO_ASSIGN_OR_RETURN(std::string own, DefinitionWithFingerprint(work));
  PARAMO_ASSIGN_OR_RETURN(
      const auto report,
      FindUnfinishedJob(cluster, StoppedJob::kContinue, work.job));
  if (!report.has_value() || !HasSettings(*report, work.job)) return own;
  const std::string& stored = report->spec.definition;
  const bool is_replaced =
      report->suspended && FingerprintOf(stored) != FingerprintOf(own);
  if (is_replaced) return own;
  return absl::StrCat(JobFileOf(stored), FingerprintOf(own));
}

absl::StatusOr<std::optional<JobReport>> FindUnfinishedJob(Cluster& cluster,
                                                           StoppedJob stopped,
                                                           const JobFile& job) {
  Result<JobReport> report = Job::Find(cluster, job.job);
  if (report.status().code() == Code::kNotFound) return std::nullopt;
  PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
  const bool is_unfinished =
      report->phase <= JobPhase::kRunning ||
      (stopped == StoppedJob::kContinue && IsSuspendedWithFile(*report, job));
  if (!is_unfinished) return std::nullopt;
  return *std::move(report);
}

}  // namespace paramo
