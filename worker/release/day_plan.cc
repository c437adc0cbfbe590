#include "worker/release/day_plan.h"

#include <algorithm>
#include <utility>

#include "client/model/version_store.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "paramo/model.h"
#include "worker/step/client_status.h"
#include "worker/step/stored/stored_summary.h"
#include "worker/step/stored/worker_manifest.h"

namespace paramo {
namespace {

absl::Status AddStoreFacts(const versions::Registry& registry,
                           const JobFile& job, const DayInput& input,
                           DayFacts& facts) {
  PARAMO_ASSIGN_OR_RETURN(facts.standing,
                          FetchDayStanding(registry, job, input));
  const auto& start = facts.standing.start;
  facts.day = Mix64(input.fingerprint + (start ? start->snapshot_id : 0)) | 1;
  for (const auto& [number, version] : facts.standing.list.versions) {
    if (version.day == facts.day) facts.result = version;
  }
  return absl::OkStatus();
}

absl::Status AddModelFacts(Cluster& cluster, const JobFile& job,
                           DayFacts& facts) {
  auto found = RecordsOf(cluster, job)
                   .Get({"manifest", kRunRecord, kOpenDayRecord,
                         model::kVersionsRecord});
  PARAMO_RETURN_IF_ERROR(FromClient(found.status()));
  facts.is_published = found->contains(model::kVersionsRecord);
  facts.open = ParseOpenDay((*found)[kOpenDayRecord].value);
  facts.run = model::ParseRunRecord((*found)[kRunRecord].value);
  if (!found->contains("manifest")) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(
      CheckIsWorkerManifest(job, found->at("manifest").value));
  const Result<ModelInfo> info = ShowModel(cluster, job.table_prefix);
  // A peer may be deleting the model of a first day.
  if (info.status().code() == Code::kNotFound) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(FromClient(info.status()));
  facts.is_damaged = !info->missing_tables.empty() ||
                     !cluster.DescribeLosses(info->tables).empty();
  return absl::OkStatus();
}

absl::Status AddJobFacts(Cluster& cluster, const JobFile& job,
                         DayFacts& facts) {
  Result<JobReport> report = Job::Find(cluster, job.job);
  if (report.status().code() == Code::kNotFound) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
  facts.job = *std::move(report);
  return absl::OkStatus();
}

}  // namespace

absl::StatusOr<DayFacts> FetchDayFacts(Cluster& cluster,
                                       const versions::Registry& registry,
                                       const JobFile& job,
                                       const DayInput& input) {
  DayFacts facts;
  PARAMO_RETURN_IF_ERROR(AddStoreFacts(registry, job, input, facts));
  // A run finishes before its job does, and its job exists before the run
  // begins. So neither event can make a sound run seem to have lost its job.
  PARAMO_RETURN_IF_ERROR(AddModelFacts(cluster, job, facts));
  PARAMO_RETURN_IF_ERROR(AddJobFacts(cluster, job, facts));
  if (facts.job && facts.job->phase > JobPhase::kRunning) {
    PARAMO_RETURN_IF_ERROR(AddModelFacts(cluster, job, facts));
  }
  facts.is_job_of_run =
      facts.job && RunIdOf(cluster, *facts.job) == facts.run.id;
  return facts;
}

DayStep ChooseDayStep(const DayFacts& facts) {
  if (facts.standing.is_done) return DayStep::kNone;
  if (!facts.standing.refusal.empty()) return DayStep::kRefuse;
  if (facts.result) return DayStep::kPromote;
  if (facts.open.day != facts.day) return DayStep::kBegin;
  if (facts.has_begun_training() && facts.run.phase == "finished") {
    return facts.is_damaged ? DayStep::kBegin : DayStep::kPublish;
  }
  const bool is_live =
      facts.job && std::ranges::any_of(facts.job->workers, &WorkerReport::live);
  if (facts.is_damaged && !is_live) return DayStep::kBegin;
  if (!facts.has_begun_training()) return DayStep::kTrain;
  // Only the run's own job knows which examples the model has learned.
  const bool can_continue =
      facts.is_job_of_run &&
      (facts.job->phase <= JobPhase::kRunning || facts.job->suspended);
  return can_continue ? DayStep::kTrain : DayStep::kBegin;
}

}  // namespace paramo
