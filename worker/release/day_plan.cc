#include "worker/release/day_plan.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/model/saved_model.h"
#include "client/model/version_store.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "paramo/model.h"
#include "worker/release/day_data.h"
#include "worker/step/client_status.h"
#include "worker/step/stored/stored_summary.h"
#include "worker/step/stored/worker_manifest.h"

namespace paramo {
namespace {

// These bits of a day hash its starting version, and the others its input.
constexpr uint64_t kDayStartBits = (uint64_t{1} << 24) - 1;

uint64_t HashDay(DayInput input, uint64_t start_snapshot) {
  const uint64_t own = Mix64(Mix64(input.data) + input.settings);
  return (own & ~kDayStartBits) | (Mix64(start_snapshot) & kDayStartBits) | 1;
}

bool WasPromoted(const versions::VersionList& list, const std::string& alias,
                 uint64_t number) {
  return std::ranges::any_of(list.history, [&](const auto& move) {
    return move.alias == alias && move.to == number;
  });
}

absl::Status AddStoreFacts(const versions::Registry& registry,
                           const JobFile& job, DayInput input,
                           DayFacts& facts) {
  PARAMO_ASSIGN_OR_RETURN(facts.list, registry.Fetch());
  if (facts.list.aliases.contains(job.release.alias)) {
    PARAMO_ASSIGN_OR_RETURN(facts.start, facts.list.Find(job.release.alias));
    PARAMO_ASSIGN_OR_RETURN(
        model::SavedModel saved,
        model::ReadSavedVersion(registry, *facts.start, job.table_prefix));
    PARAMO_RETURN_IF_ERROR(
        CheckIsWorkerManifest(job, saved.records["manifest"].value));
    facts.trained_days = std::move(saved.records[kTrainedDaysRecord].value);
  }
  const uint64_t start = facts.start ? facts.start->snapshot_id : 0;
  facts.data = input.data;
  facts.day = HashDay(input, start);
  for (const auto& [number, version] : facts.list.versions) {
    if (version.day == facts.day) facts.result = version;
    if ((version.day & ~kDayStartBits) == (facts.day & ~kDayStartBits) &&
        WasPromoted(facts.list, job.release.alias, number)) {
      facts.promoted = version;
    }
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

absl::StatusOr<DayInput> IdentifyDay(const JobFile& job) {
  DayInput input;
  PARAMO_ASSIGN_OR_RETURN(const auto files,
                          FindTrainingFiles(job.data_file, job.test_file));
  PARAMO_ASSIGN_OR_RETURN(input.data, IdentifyDayData(files));
  input.settings = HashBytes64(job.text.data(), job.text.size());
  if (!job.test_file.empty()) {
    PARAMO_ASSIGN_OR_RETURN(const auto tests, FindDataFiles(job.test_file));
    PARAMO_ASSIGN_OR_RETURN(const uint64_t test, IdentifyDayData(tests));
    input.settings += Mix64(test);
  }
  return input;
}

absl::StatusOr<DayFacts> FetchDayFacts(Cluster& cluster,
                                       const versions::Registry& registry,
                                       const JobFile& job, DayInput input) {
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
  if (HasTrainedData(facts.trained_days, facts.data)) return DayStep::kNone;
  // The scheduler's repeat of a day must not undo an operator's rollback.
  if (facts.promoted) return DayStep::kRefuse;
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
