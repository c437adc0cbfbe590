// Compares the rows of a test file with all training rows of a run, and with a
// sample of earlier runs, so that the evaluation can leave out trained rows.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "absl/types/span.h"
#include "worker/data/spill_buffer.h"
#include "worker/data/split/row_hashes.h"
#include "worker/data/split/row_overlap.h"

namespace paramo {

// Two hashes of a RowHash.
struct RowIdentity {
  uint64_t labelled() const { return HashWithLabel(values, label); }

  uint64_t values = 0;
  uint64_t label = 0;
};

struct RowRange {
  uint64_t first = 0;
  uint64_t count = 0;
};

// The identities of rows in their order, in bounded memory.
// Errors: those of the file system.
class RowIdentities {
 public:
  explicit RowIdentities(const std::string& cache_dir);

  uint64_t size() const { return bytes_.size() / sizeof(RowIdentity); }
  absl::Status Append(const RowHash& row);
  absl::StatusOr<std::vector<RowIdentity>> Read(RowRange range) const;

 private:
  SpillBuffer bytes_;
};

// What the training rows have in common with all test rows. As in a RowOverlap,
// no row counts more than twice.
struct TestOverlap {
  RowOverlap copies;           // equal in their id, features and label
  double equal = 0;            // whatever their label is
  std::vector<bool> is_equal;  // by test row
  // The test rows that equal no training row, and the same with other labels.
  DistinctHashes rest;
  DistinctHashes relabelled;
};

// Marks the test rows that equal a training row.
class TestMatches {
 public:
  explicit TestMatches(std::vector<RowIdentity> test);

  // Errors: those of `training` and of PhaseProgress.
  absl::Status Compare(const RowIdentities& training,
                       absl::Span<const RowRange> ranges);

  // Two bits for each test row.
  const std::string& marks() const { return marks_; }
  // Adds the marks that other training rows gave the same test rows.
  // Errors: DATA_LOSS if their size differs.
  absl::Status Merge(absl::string_view marks);

  void AppendTo(TestOverlap& overlap) const;

 private:
  std::vector<RowIdentity> test_;
  std::string marks_;
};

// `rows` has the training rows, and then the test rows.
// Errors: those of TestMatches::Compare.
absl::StatusOr<TestOverlap> CompareTestRows(const RowIdentities& rows,
                                            uint64_t training_rows);

// Returns a flag for each test row that the evaluation must leave out, or no
// flags if all rows stay. `training` is a sample of the run's labelled rows.
// Logs the result.
// Errors: INVALID_ARGUMENT if an earlier run has trained test rows with ids.
absl::StatusOr<std::vector<bool>> ChooseTrainedTestRows(
    TestOverlap overlap, const DistinctHashes& training,
    const ExampleFormat& format);

}  // namespace paramo
