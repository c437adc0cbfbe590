// Reads the table JOB.survey of a job that release 0.3.0 started.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>

#include "absl/status/statusor.h"
#include "paramo/table.h"
#include "worker/data/shares/survey_records.h"

namespace paramo {

bool IsReleasedSurvey(const Table& table);

// `job` is the hash of the job's definition. Returns nothing if the record is
// missing, incomplete or of another job, or if the table was dropped.
// Errors: those of the cluster.
absl::StatusOr<std::optional<std::string>> ReadReleasedSurvey(
    const Table& table, uint64_t job, SurveyTopic topic, size_t share);

}  // namespace paramo
