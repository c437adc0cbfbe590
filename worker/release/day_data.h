// Reads all rows of a day, to tell the day from others and to describe its
// columns to the gate.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/versions/gate_facts.h"
#include "worker/data/files/example_files.h"
#include "worker/data/split/test_matches.h"
#include "worker/job/job_file.h"

namespace paramo {

using ColumnSets = std::set<std::set<std::string>>;

struct DayData {
  // Of the labels, weights, ids and features. It does not depend on the order
  // of the rows, on their files, or on how those are encoded.
  uint64_t digest = 0;
  // Also those that the rows had before the model gained columns.
  std::set<uint64_t> digests;
  std::vector<uint64_t> files;  // as in TrainingSummary, ascending
  std::map<std::string, versions::ColumnFigures> columns;
  uint64_t reference_digest = 0;  // of release.gate.reference
  // With a reference: its rows in the day, and a sample of the day's rows.
  TestOverlap reference;
  DistinctHashes sample;
};

// `earlier` has the columns of the model's versions.
// Errors: INVALID_ARGUMENT for a pipe; those of ExpandColumnPatterns,
//         FindTrainingFiles, DivideIntoBlocks and ReadBlock
// Cost:   parses all files once; with a reference, 16 bytes of disk a row
absl::StatusOr<DayData> ReadDayData(JobFile job, const ColumnSets& earlier);

// The same for test files. Returns only the digest.
absl::StatusOr<uint64_t> DigestTestData(JobFile job, const ColumnSets& earlier,
                                        const std::string& pattern);

}  // namespace paramo
