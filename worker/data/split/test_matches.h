// Compares the rows of a test file with all training rows of a run, with the
// test rows that earlier runs found trained, and with a sample of those runs,
// so that the evaluation can leave out trained rows.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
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
// no row counts more than twice. Known rows do not count.
struct TestOverlap {
  RowOverlap copies;  // equal in their id, features and label
  double equal = 0;   // whatever their label is
  // By test row.
  std::vector<uint64_t> values;  // of its RowIdentity
  std::vector<bool> is_equal;
  std::vector<bool> is_known;  // an earlier run found it trained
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
                       std::span<const RowRange> ranges);

  // Two bits for each test row.
  const std::string& marks() const { return marks_; }
  // Adds the marks that other training rows gave the same test rows.
  // Errors: DATA_LOSS if their size differs.
  absl::Status Merge(absl::string_view marks);

  // `known` is TrainingSummary::trained_tests.
  void AppendTo(TestOverlap& overlap, std::span<const uint64_t> known) const;

 private:
  std::vector<RowIdentity> test_;
  std::string marks_;
};

// `rows` has the training rows, and then the test rows.
// Errors: those of TestMatches::Compare.
absl::StatusOr<TestOverlap> CompareTestRows(const RowIdentities& rows,
                                            uint64_t training_rows,
                                            std::span<const uint64_t> known);

// Whether the equal rows are trained rows, and not other events that look like
// them. `training` is a sample of the run's labelled rows.
bool HasTrainedTestRows(const TestOverlap& overlap,
                        const DistinctHashes& training,
                        const ExampleFormat& format);

// Whether earlier runs have trained further test rows. The summary has only a
// sample of their rows, so it cannot tell which.
bool HasEarlierTestRows(const TestOverlap& overlap,
                        const DistinctHashes& training,
                        const ExampleFormat& format);

// Returns a flag for each test row that the evaluation must leave out, or no
// flags if all rows stay. Logs the result, and lists the trained test rows in
// `trained_tests` if there is a test file.
// Errors: INVALID_ARGUMENT if an earlier run has trained test rows with ids.
absl::StatusOr<std::vector<bool>> ChooseTrainedTestRows(
    const TestOverlap& overlap, const DistinctHashes& training,
    const ExampleFormat& format, std::vector<uint64_t>& trained_tests);

}  // namespace paramo
