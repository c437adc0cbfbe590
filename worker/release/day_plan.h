// Finds the next step of a day from the store and the cluster alone. A worker
// keeps nothing else, so any worker can take over after a kill at any point.
// docs/internals/worker.md#a-day has the steps as a table.
#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "absl/status/statusor.h"
#include "client/model/manifest.h"
#include "common/versions/registry.h"
#include "paramo/cluster.h"
#include "paramo/job.h"
#include "worker/job/job_file.h"
#include "worker/release/day_standing.h"
#include "worker/step/stored/run_record.h"

namespace paramo {

struct DayFacts {
  // Of the store.
  DayStanding standing;
  uint64_t day = 0;                         // as in RunIdentity
  std::optional<versions::Version> result;  // the version of this day

  // Of the cluster.
  OpenDay open;
  model::RunRecord run;
  bool is_published = false;  // the model has a default store
  bool is_damaged = false;    // it lacks a table, or has a data loss
  std::optional<JobReport> job;
  bool is_job_of_run = false;

  bool has_begun_training() const { return run.day == day; }
};

// Changes nothing.
// Errors: FAILED_PRECONDITION if another program has trained the model or the
//         alias's version; those of the store and the cluster
absl::StatusOr<DayFacts> FetchDayFacts(Cluster& cluster,
                                       const versions::Registry& registry,
                                       const JobFile& job,
                                       const DayInput& input);

enum class DayStep { kBegin, kTrain, kPublish, kPromote, kRefuse, kNone };

DayStep ChooseDayStep(const DayFacts& facts);

}  // namespace paramo
