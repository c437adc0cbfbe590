#include "worker/step/stored/job_claim.h"

#include <algorithm>
#include <optional>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "absl/time/clock.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/job.h"
#include "paramo/records.h"
#include "worker/step/client_status.h"
#include "worker/step/job_identity.h"
#include "worker/step/stored/survey_table.h"
#include "worker/step/stored/worker_manifest.h"

namespace paramo {
namespace {

constexpr char kStartingRecord[] = "worker/starting";
constexpr char kReplacedRecord[] = "worker/replaced";

// A start only creates tables, so a job that has no worker after 20 s has
// probably failed. If it has not, ConfirmClaim refuses its workers.
constexpr absl::Duration kClaimPoll = absl::Milliseconds(100);
constexpr int kClaimPollsMax = 200;

struct StoredClaim {
  std::string job;  // empty if no job has stored a claim
  bool is_starting = false;
  std::set<std::string> replaced;
  uint64_t version = 0;  // of kClaimRecord
  // False if PREFIX.model is a user's table, which leaves no place for a claim.
  bool has_place = true;
};

Records ClaimRecords(Cluster& cluster, const JobFile& job) {
  return {cluster, job.table_prefix + ".model"};
}

absl::StatusOr<StoredClaim> FetchClaim(Cluster& cluster, const JobFile& job) {
  auto found = ClaimRecords(cluster, job)
                   .Get({kClaimRecord, kStartingRecord, kReplacedRecord});
  StoredClaim claim;
  if (found.status().code() == Code::kFailedPrecondition && !job.classifier()) {
    claim.has_place = false;
    return claim;
  }
  PARAMO_RETURN_IF_ERROR(FromClient(found.status()));
  claim.job = (*found)[kClaimRecord].value;
  claim.version = (*found)[kClaimRecord].version;
  claim.is_starting = found->contains(kStartingRecord);
  claim.replaced =
      absl::StrSplit((*found)[kReplacedRecord].value, '\n', absl::SkipEmpty());
  return claim;
}

// Returns the new version, or nothing unless the stored one is `expected`.
absl::StatusOr<std::optional<uint64_t>> TryStoreClaim(Cluster& cluster,
                                                      const JobFile& job,
                                                      const StoredClaim& claim,
                                                      uint64_t expected) {
  const std::string replaced = absl::StrJoin(claim.replaced, "\n");
  RecordChanges changes = {{kClaimRecord, std::nullopt},
                           {kStartingRecord, std::nullopt},
                           {kReplacedRecord, std::nullopt}};
  if (!claim.job.empty()) changes[kClaimRecord] = claim.job;
  if (claim.is_starting) changes[kStartingRecord] = "1";
  if (!replaced.empty()) changes[kReplacedRecord] = replaced;
  const auto stored =
      ClaimRecords(cluster, job).Commit(changes, {{kClaimRecord, expected}});
  PARAMO_RETURN_IF_ERROR(FromClient(stored.status()));
  return *stored;
}

// A restored model may name a job outside this worker's certificate.
absl::StatusOr<std::optional<JobReport>> FindJobReport(
    Cluster& cluster, const std::string& name) {
  Result<JobReport> report = Job::Find(cluster, name);
  const absl::Status status = FromClient(report.status());
  if (absl::IsNotFound(status) || absl::IsPermissionDenied(status) ||
      absl::IsInvalidArgument(status)) {
    return std::nullopt;
  }
  PARAMO_RETURN_IF_ERROR(status);
  return *std::move(report);
}

bool HasLiveWorkers(const JobReport& report) {
  return std::ranges::any_of(report.workers, &WorkerReport::live);
}

absl::Status ReplacedError(const JobFile& job, const std::string& successor) {
  return absl::FailedPreconditionError(absl::StrCat(
      "job ", job.job, " cannot continue, because job ", Printable(successor),
      " has taken over model ", job.table_prefix,
      "; to run it again as a new job, first run `paramo job delete ", job.job,
      "`"));
}

// `own` is the unfinished job that this worker would continue.
absl::Status CheckNotReplaced(Cluster& cluster, const JobFile& job,
                              const JobReport& own, const StoredClaim& claim) {
  if (claim.replaced.contains(job.job)) return ReplacedError(job, claim.job);
  // A job writes the manifest before it has both data and workers. That record
  // also shows a successor without a claim, and a resume to an old claim.
  const bool has_begun = HasSettings(own, job) && own.spec.examples > 0 &&
                         (own.resumes || !own.workers.empty());
  if (!has_begun || !job.classifier()) return absl::OkStatus();
  const auto manifest = FetchWorkerManifest(cluster, job.table_prefix);
  return manifest.has_value() && manifest->worker_job != job.job
             ? ReplacedError(job, manifest->worker_job)
             : absl::OkStatus();
}

absl::Status BusyError(const JobFile& job, const JobReport& rival) {
  const std::string& name = rival.spec.name;
  return absl::FailedPreconditionError(absl::StrCat(
      "job ", name, " is training model ", job.table_prefix,
      "; wait for it to finish, end it with `paramo job stop ", name,
      "`, or set another tables.prefix. A killed worker counts until its lease "
      "of ",
      absl::FormatDuration(absl::FromChrono(rival.spec.lease)), " has ended"));
}

// Returns the other jobs of the model that workers could continue. It fails if
// any other job of the model has live workers.
absl::StatusOr<std::set<std::string>> FindIdleRivals(Cluster& cluster,
                                                     const JobFile& job,
                                                     const StoredClaim& claim) {
  std::set<std::string> names = claim.replaced;
  if (!claim.job.empty()) names.insert(claim.job);
  // These jobs may not have stored a claim.
  names.insert(job.table_prefix);
  if (const auto manifest = FetchWorkerManifest(cluster, job.table_prefix)) {
    names.insert(manifest->worker_job);
  }
  names.erase(job.job);
  std::set<std::string> idle;
  for (const std::string& name : names) {
    PARAMO_ASSIGN_OR_RETURN(const auto report, FindJobReport(cluster, name));
    if (!report.has_value()) continue;
    // A copy has the records of its source, and a job's name can be reused. A
    // later release may have written a job file that this one cannot read.
    const auto file = ParseStoredJobFile(report->spec.definition, name);
    const bool is_rival =
        file.ok() ? file->table_prefix == job.table_prefix : name == claim.job;
    if (!is_rival) continue;
    if (HasLiveWorkers(*report)) return BusyError(job, *report);
    if (report->phase <= JobPhase::kRunning || report->suspended) {
      idle.insert(name);
    }
  }
  return idle;
}

// A model without a manifest belongs to the job of its name until another job
// claims it. Most of these models therefore need no table PREFIX.model.
bool NeedsNoRecord(const JobFile& job, const StoredClaim& claim) {
  return !claim.has_place || (!job.classifier() && claim.job.empty() &&
                              job.job == job.table_prefix);
}

StoredClaim NextClaim(const JobFile& job, const StoredClaim& last,
                      std::set<std::string> idle) {
  // These may yet be created by a worker that has already called Take.
  if (last.is_starting) idle.insert(last.job);
  if (last.job.empty() && !job.classifier()) idle.insert(job.table_prefix);
  idle.erase(job.job);
  return {.job = job.job, .is_starting = true, .replaced = std::move(idle)};
}

// Follows the commit that replaced the claim `last` with one of `version`.
absl::Status CompleteTakeover(Cluster& cluster, const JobFile& job,
                              const StoredClaim& last, uint64_t version) {
  const auto idle = FindIdleRivals(cluster, job, last);
  if (!idle.ok()) {  // a rival's worker may have joined just before the commit
    TryStoreClaim(cluster, job, last, version).IgnoreError();
    return idle.status();
  }
  for (const std::string& name : *idle) {
    if (last.replaced.contains(name)) continue;
    LogWarning(
        "replacing the unfinished job %s of model %s; what it has trained "
        "stays in the model, and its workers can no longer continue it",
        name, job.table_prefix);
    PARAMO_RETURN_IF_ERROR(DropSurveyTable(cluster, name));
  }
  return absl::OkStatus();
}

absl::StatusOr<StoredClaim> FetchOwnClaim(Cluster& cluster,
                                          const JobFile& job) {
  PARAMO_ASSIGN_OR_RETURN(StoredClaim claim, FetchClaim(cluster, job));
  if (claim.job.empty() || claim.job == job.job) return claim;
  return ReplacedError(job, claim.job);
}

}  // namespace

absl::StatusOr<JobClaim> JobClaim::Open(Cluster& cluster, const JobFile& job,
                                        const std::atomic<bool>& stop) {
  for (int poll = 0; !stop; ++poll) {
    // In this order: a peer takes the claim before it creates a new job.
    PARAMO_ASSIGN_OR_RETURN(const auto own, FindJobReport(cluster, job.job));
    PARAMO_ASSIGN_OR_RETURN(const StoredClaim claim, FetchClaim(cluster, job));
    // Whether a stopped job continues depends on the data.
    if (own.has_value() && own->phase <= JobPhase::kRunning) {
      PARAMO_RETURN_IF_ERROR(CheckNotReplaced(cluster, job, *own, claim));
    }
    PARAMO_RETURN_IF_ERROR(FindIdleRivals(cluster, job, claim).status());
    if (!claim.is_starting || claim.job == job.job || poll == kClaimPollsMax) {
      return JobClaim(cluster, job, claim.version);
    }
    if (poll == 0) {
      LogInfo("waiting for job %s, which is starting to train model %s",
              Printable(claim.job), job.table_prefix);
    }
    absl::SleepFor(kClaimPoll);
  }
  return absl::CancelledError("stopped by a signal before the job started");
}

absl::Status JobClaim::Take(const std::string& definition) const {
  Cluster& cluster = *cluster_;
  const JobFile& job = *job_;
  while (true) {
    PARAMO_ASSIGN_OR_RETURN(const auto own, FindJobReport(cluster, job.job));
    PARAMO_ASSIGN_OR_RETURN(const StoredClaim last, FetchClaim(cluster, job));
    const bool continues =
        own.has_value() &&
        (own->phase <= JobPhase::kRunning ||
         (own->suspended && own->spec.definition == definition));
    if (continues) {
      PARAMO_RETURN_IF_ERROR(CheckNotReplaced(cluster, job, *own, last));
    }
    PARAMO_ASSIGN_OR_RETURN(auto idle, FindIdleRivals(cluster, job, last));
    if (last.job == job.job) {
      const bool is_live = own.has_value() && HasLiveWorkers(*own);
      if (is_live || last.is_starting) return absl::OkStatus();
    } else if (last.version != opened_version_ && !last.job.empty()) {
      return absl::FailedPreconditionError(absl::StrCat(
          "job ", Printable(last.job), " began to train model ",
          job.table_prefix, " while job ", job.job,
          " was starting; start it again once that job has finished"));
    }
    if (NeedsNoRecord(job, last)) return absl::OkStatus();
    FaultPoint("worker.claim.before");
    const StoredClaim next = NextClaim(job, last, std::move(idle));
    PARAMO_ASSIGN_OR_RETURN(const auto version,
                            TryStoreClaim(cluster, job, next, last.version));
    if (!version.has_value()) continue;
    FaultPoint("worker.claim.after");
    return CompleteTakeover(cluster, job, last, *version);
  }
}

absl::Status ConfirmClaim(Cluster& cluster, const JobFile& job) {
  PARAMO_ASSIGN_OR_RETURN(const StoredClaim claim, FetchOwnClaim(cluster, job));
  if (!claim.is_starting) return absl::OkStatus();
  // A rival that has written its claim meanwhile sees this worker, and yields.
  const auto stored = ClaimRecords(cluster, job)
                          .Commit({{kStartingRecord, std::nullopt}},
                                  {{kClaimRecord, claim.version}});
  return FromClient(stored.status());
}

absl::Status CheckClaim(Cluster& cluster, const JobFile& job) {
  return FetchOwnClaim(cluster, job).status();
}

}  // namespace paramo
