// Compares a worker's day with the days that its alias has, or has given up.
#pragma once

#include <cstdint>
#include <optional>
#include <string>

#include "absl/status/statusor.h"
#include "common/versions/registry.h"
#include "worker/job/job_file.h"
#include "worker/release/day_data.h"

namespace paramo {

// What a worker brings to its day.
struct DayInput {
  versions::Day day;
  DayData data;
  uint64_t fingerprint = 0;  // of the rows, the job file and the test files
  bool is_accepted = false;
};

// Errors: INVALID_ARGUMENT if the day would train on release.gate.reference;
//         those of the store and day_data.h
absl::StatusOr<DayInput> IdentifyDay(const versions::Registry& registry,
                                     const JobFile& job);

struct DayStanding {
  versions::VersionList list;
  std::optional<versions::Version> start;  // the alias's version
  bool is_new_model = false;               // which replaces `start`
  versions::DayList days;                  // that this day is added to

  bool is_done = false;  // `start` has the day
  bool is_last = false;  // and no later one
  std::string refusal;   // why the day must not be trained
};

// Errors: FAILED_PRECONDITION if another program has trained the alias's
//         version; INVALID_ARGUMENT if that version has trained the reference;
//         those of the store
absl::StatusOr<DayStanding> FetchDayStanding(const versions::Registry& registry,
                                             const JobFile& job,
                                             const DayInput& input);

}  // namespace paramo
