// Exchanges the survey of a job's data through the mailbox JOB.survey, which
// snapshots cover (docs/adr/0026-workers-survey-their-shares.md).
#pragma once

#include <atomic>
#include <string>

#include "absl/status/statusor.h"
#include "paramo/job.h"
#include "worker/data/shares/survey_records.h"
#include "worker/step/stored/shared_tasks.h"

namespace paramo {

// Waits until the job's workers have joined.
// Errors: those of CheckMember and of the cluster.
absl::Status AwaitJobStart(Job& job, const std::atomic<bool>& stop);

// Waits until the job's workers have joined. Rank r computes the records of
// share r, and of the shares before it whose workers are gone. The exchange
// borrows `job` and `stop`, except for `put` and `get`.
// Errors, also of the exchange: as AwaitJobStart.
absl::StatusOr<SurveyExchange> OpenSurveyTable(Cluster& cluster, Job& job,
                                               sdk::Durability durability,
                                               const std::atomic<bool>& stop);

// Drops the table if there is one. Errors: those of the cluster.
absl::Status DropSurveyTable(Cluster& cluster, const std::string& job);
// Drops only a table of release 0.3.0, which is not a mailbox.
absl::Status DropReleasedSurveyTable(Cluster& cluster, const std::string& job);

}  // namespace paramo
