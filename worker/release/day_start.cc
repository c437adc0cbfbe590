#include "worker/release/day_start.h"

#include <algorithm>
#include <string>

#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/model.h"
#include "paramo/versions.h"
#include "worker/release/day_lock.h"
#include "worker/step/client_status.h"
#include "worker/step/stored/schema_table.h"
#include "worker/step/stored/stored_summary.h"
#include "worker/step/stored/worker_manifest.h"

namespace paramo {
namespace {

// Whether the store has only first days that were refused or not yet promoted.
bool HasOnlyUnpromotedDays(const versions::VersionList& list) {
  return !list.versions.empty() && list.history.empty() &&
         std::ranges::all_of(list.versions, [](const auto& entry) {
           return entry.second.day != 0 && entry.second.day_count == 1;
         });
}

// Whether all that the model has learned is a first day that was not promoted.
bool HasOnlyFirstDay(const DayFacts& facts) {
  return facts.open.day != 0 && facts.open.start == 0 &&
         (!facts.is_published || HasOnlyUnpromotedDays(facts.standing.list));
}

// A misspelt store or alias must not replace a trained model by one of a day.
absl::Status CheckIsFirstDay(Cluster& cluster, const JobFile& job,
                             const DayFacts& facts) {
  const std::string& name = job.table_prefix;
  const ReleaseSettings& release = job.release;
  const versions::VersionList& list = facts.standing.list;
  if (!list.versions.empty() && !HasOnlyUnpromotedDays(list)) {
    return absl::FailedPreconditionError(absl::StrCat(
        release.store, " has versions of model ", name, ", but no alias ",
        release.alias, "; choose the version to start from, as with `paramo ",
        "model promote ", name, " latest --alias ", release.alias, " --store ",
        release.store, "`"));
  }
  if (HasOnlyFirstDay(facts)) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const bool is_trained, IsTrained(cluster, job));
  if (!is_trained) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      "model ", name, " is trained, but ", release.store,
      " has no version of it; check release.store. To start from that model, "
      "publish it there and promote it; to start anew, run `paramo model "
      "delete ",
      name, " --yes`"));
}

// The job of an earlier attempt would skip the examples that it has trained.
absl::Status EndEarlierJobs(Cluster& cluster, const JobFile& job,
                            const std::atomic<bool>& stop) {
  const auto manifest = FetchWorkerManifest(cluster, job.table_prefix);
  if (manifest && manifest->origin == job.table_prefix) {
    PARAMO_RETURN_IF_ERROR(AwaitIdleJob(cluster, manifest->worker_job, stop));
  }
  PARAMO_RETURN_IF_ERROR(AwaitIdleJob(cluster, job.job, stop));
  const absl::Status deleted = FromClient(Job::Withdraw(cluster, job.job));
  return absl::IsNotFound(deleted) ? absl::OkStatus() : deleted;
}

absl::Status DeleteModelIfPresent(Cluster& cluster, const JobFile& job) {
  const absl::Status deleted =
      FromClient(DeleteModel(cluster, job.table_prefix));
  return absl::IsNotFound(deleted) ? absl::OkStatus() : deleted;
}

absl::Status LoadStartVersion(Cluster& cluster, const JobFile& job,
                              const DayFacts& facts,
                              const ProgressCallback& go_on) {
  const versions::Version& start = *facts.standing.start;
  // Loading takes long, and makes the next version write all rows again.
  const bool is_loaded =
      start.run_id != 0 && facts.run.id == start.run_id && !facts.is_damaged;
  LogInfo("the day starts from version %d, which is %s of model %s%s",
          start.number, job.release.alias, job.table_prefix,
          is_loaded ? "" : "; loading it");
  if (is_loaded) return absl::OkStatus();
  const Result<VersionInfo> loaded =
      ResumeModel(cluster, ModelVersions(job.table_prefix, job.release.store),
                  absl::StrCat(start.number), go_on);
  PARAMO_RETURN_IF_ERROR(FromClient(loaded.status()));
  for (const std::string& warning : loaded->warnings) LogWarning("%s", warning);
  return absl::OkStatus();
}

}  // namespace

absl::Status BeginDay(Cluster& cluster, const JobFile& job,
                      const DayFacts& facts, const ProgressCallback& go_on,
                      const std::atomic<bool>& stop) {
  const auto& start = facts.standing.start;
  if (!start) {
    PARAMO_RETURN_IF_ERROR(CheckIsFirstDay(cluster, job, facts));
  }
  PARAMO_RETURN_IF_ERROR(EndEarlierJobs(cluster, job, stop));
  if (facts.standing.is_new_model) {
    const versions::Days& replaced = facts.standing.days.earlier;
    LogInfo(
        "generation %d of model %s starts from nothing, to replace version "
        "%d%s",
        job.release.generation, job.table_prefix, start->number,
        replaced.empty() ? "" : " and " + DescribeDays(replaced));
    PARAMO_RETURN_IF_ERROR(DeleteModelIfPresent(cluster, job));
  } else if (start) {
    PARAMO_RETURN_IF_ERROR(LoadStartVersion(cluster, job, facts, go_on));
  } else {
    LogInfo("%s has no promoted version of model %s, so this is its first day",
            job.release.store, job.table_prefix);
    if (HasOnlyFirstDay(facts)) {
      PARAMO_RETURN_IF_ERROR(DeleteModelIfPresent(cluster, job));
    }
  }
  FaultPoint("worker.day.loaded");
  const std::string open =
      FormatOpenDay({facts.day, start ? start->number : 0});
  const RecordChanges changes = {{kOpenDayRecord, open}};
  return FromClient(RecordsOf(cluster, job).Commit(changes).status());
}

}  // namespace paramo
