#include "worker/data/split/test_matches.h"

#include <algorithm>
#include <array>
#include <optional>
#include <span>
#include <utility>

#include "absl/container/flat_hash_map.h"
#include "absl/container/flat_hash_set.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/data/phase_progress.h"
#include "worker/data/split/training_summary.h"

namespace paramo {
namespace {

constexpr size_t kIdentityBytesInMemory = size_t{1} << 20;
constexpr uint64_t kIdentitiesPerRead = 4096;
// One pass over the training rows compares so many test rows, in about 30 MB.
constexpr uint64_t kTestRowsPerPass = uint64_t{3} << 18;

// A copy has the label of its row. Where the same features recur, as in a
// timetable, many labels differ.
constexpr double kSameLabelShareMin = 0.9;

constexpr size_t kRowsPerByte = 4;
constexpr unsigned kEqualMark = 1;
constexpr unsigned kCopyMark = 2;

unsigned ShiftOfMark(size_t row) { return row % kRowsPerByte * 2; }

// No chance means that ids tell all rows apart. `equal_share` also counts the
// rows with another label.
bool AreTrainedRows(const RowOverlap& copies, double equal_share,
                    double chance) {
  if (chance == 0) return equal_share > 0;
  return copies.Exceeds(chance) &&
         copies.share() >= kSameLabelShareMin * equal_share;
}

}  // namespace

RowIdentities::RowIdentities(const std::string& cache_dir)
    : bytes_(cache_dir, kIdentityBytesInMemory) {}

absl::Status RowIdentities::Append(const RowHash& row) {
  const RowIdentity identity = {row.values, row.label};
  return bytes_.Append(&identity, sizeof(identity));
}

absl::StatusOr<std::vector<RowIdentity>> RowIdentities::Read(
    RowRange range) const {
  std::vector<RowIdentity> rows(range.count);
  if (rows.empty()) return rows;
  PARAMO_RETURN_IF_ERROR(bytes_.Read(range.first * sizeof(RowIdentity),
                                     range.count * sizeof(RowIdentity),
                                     rows.data()));
  return rows;
}

TestMatches::TestMatches(std::vector<RowIdentity> test)
    : test_(std::move(test)),
      marks_((test_.size() + kRowsPerByte - 1) / kRowsPerByte, 0) {}

absl::Status TestMatches::Compare(const RowIdentities& training,
                                  std::span<const RowRange> ranges) {
  absl::flat_hash_set<uint64_t> unmatched;
  unmatched.reserve(2 * test_.size());
  for (const RowIdentity& row : test_) {
    unmatched.insert({row.values, row.labelled()});
  }
  PhaseProgress progress("comparing the test data");
  uint64_t all = 0;
  uint64_t done = 0;
  for (const RowRange& range : ranges) all += range.count;
  for (const auto [first, count] : ranges) {
    for (uint64_t at = 0; at < count; at += kIdentitiesPerRead) {
      const RowRange part = {first + at,
                             std::min(kIdentitiesPerRead, count - at)};
      PARAMO_ASSIGN_OR_RETURN(const auto rows, training.Read(part));
      for (const RowIdentity& row : rows) {
        unmatched.erase(row.values);
        unmatched.erase(row.labelled());
      }
      done += part.count;
      PARAMO_RETURN_IF_ERROR(progress.Advance(done, 1.0 * done / all));
    }
  }
  progress.Finish();
  for (size_t i = 0; i < test_.size(); ++i) {
    const unsigned mark =
        (unmatched.contains(test_[i].values) ? 0 : kEqualMark) |
        (unmatched.contains(test_[i].labelled()) ? 0 : kCopyMark);
    marks_[i / kRowsPerByte] |= static_cast<char>(mark << ShiftOfMark(i));
  }
  return absl::OkStatus();
}

absl::Status TestMatches::Merge(absl::string_view marks) {
  if (marks.size() != marks_.size()) {
    return absl::DataLossError("the data survey does not fit the files");
  }
  for (size_t i = 0; i < marks.size(); ++i) marks_[i] |= marks[i];
  return absl::OkStatus();
}

void TestMatches::AppendTo(TestOverlap& overlap,
                           std::span<const uint64_t> known) const {
  absl::flat_hash_map<uint64_t, int> counts;
  std::optional<uint64_t> other_label;  // the latest one unlike the row's own
  for (size_t i = 0; i < test_.size(); ++i) {
    const RowIdentity& row = test_[i];
    if (i > 0 && test_[i - 1].label != row.label) {
      other_label = test_[i - 1].label;
    }
    const unsigned mark =
        static_cast<uint8_t>(marks_[i / kRowsPerByte]) >> ShiftOfMark(i);
    overlap.is_equal.push_back((mark & kEqualMark) != 0);
    overlap.values.push_back(row.values);
    overlap.is_known.push_back(std::ranges::binary_search(known, row.values));
    if (overlap.is_known.back()) continue;
    if ((mark & kEqualMark) == 0) {
      overlap.rest.Add(row.labelled());
      if (other_label) {
        overlap.relabelled.Add(HashWithLabel(row.values, *other_label));
      }
    }
    if (++counts[row.labelled()] > 2) continue;
    ++overlap.copies.compared;
    overlap.copies.found += (mark & kCopyMark) != 0;
    overlap.equal += (mark & kEqualMark) != 0;
  }
}

absl::StatusOr<TestOverlap> CompareTestRows(const RowIdentities& rows,
                                            uint64_t training_rows,
                                            std::span<const uint64_t> known) {
  TestOverlap overlap;
  for (uint64_t at = training_rows; at < rows.size(); at += kTestRowsPerPass) {
    const RowRange part = {at, std::min(kTestRowsPerPass, rows.size() - at)};
    PARAMO_ASSIGN_OR_RETURN(auto test, rows.Read(part));
    TestMatches matches(std::move(test));
    PARAMO_RETURN_IF_ERROR(
        matches.Compare(rows, std::array{RowRange{0, training_rows}}));
    matches.AppendTo(overlap, known);
  }
  return overlap;
}

bool HasTrainedTestRows(const TestOverlap& overlap,
                        const DistinctHashes& training,
                        const ExampleFormat& format) {
  const RowOverlap& copies = overlap.copies;
  return copies.compared > 0 &&
         AreTrainedRows(copies, overlap.equal / copies.compared,
                        EstimateChance(training, format));
}

bool HasEarlierTestRows(const TestOverlap& overlap,
                        const DistinctHashes& training,
                        const ExampleFormat& format) {
  if (format.earlier == nullptr) return false;
  // If this run shows that events recur, they do so in earlier runs as well.
  if (overlap.copies.Exceeds(EstimateChance(training, format)) &&
      !HasTrainedTestRows(overlap, training, format)) {
    return false;
  }
  const DistinctHashes earlier = {format.earlier->summary.sample};
  const RowOverlap copies = CompareSamples(overlap.rest, earlier);
  const double equal_share =
      copies.share() + CompareSamples(overlap.relabelled, earlier).share();
  return AreTrainedRows(copies, equal_share,
                        EstimateEarlierChance(training, format));
}

absl::StatusOr<std::vector<bool>> ChooseTrainedTestRows(
    const TestOverlap& overlap, const DistinctHashes& training,
    const ExampleFormat& format, std::vector<uint64_t>& trained_tests) {
  const size_t rows = overlap.values.size();
  if (rows == 0) return std::vector<bool>();
  const RowOverlap& copies = overlap.copies;
  const bool has_trained = HasTrainedTestRows(overlap, training, format);
  if (format.has_first_layout) {  // such a job ends as it began
    if (has_trained) {
      LogWarning("test rows are trained, which inflates the held-out figures");
    }
    return std::vector<bool>();
  }
  // Leaving out only the copies would keep the rows with the opposite label.
  std::vector<bool> is_trained = overlap.is_known;
  trained_tests.clear();
  for (size_t row = 0; row < rows; ++row) {
    if (has_trained && overlap.is_equal[row]) is_trained[row] = true;
    if (is_trained[row]) trained_tests.push_back(overlap.values[row]);
  }
  std::ranges::sort(trained_tests);
  if (HasEarlierTestRows(overlap, training, format)) {
    if (!format.split_id.empty()) {
      return absl::InvalidArgumentError(absl::StrCat(
          "test rows are in the data of earlier runs, with the same id; ",
          kTrainedTestAdvice));
    }
    LogWarning(
        "test rows are in the data of earlier runs, so no test row is "
        "evaluated; %s. If the rows only look alike, start the model with "
        "data.id",
        kTrainedTestAdvice);
    return std::vector<bool>(rows, true);
  }
  if (!has_trained && copies.found > 0) {
    LogInfo(
        "%.0f of %.0f compared test rows equal a training row, which chance "
        "can explain; only data.id tells such rows from copies",
        copies.found, copies.compared);
  }
  if (trained_tests.empty()) return std::vector<bool>();
  LogWarning(
      "%d of %d test rows are also in the training data, so the evaluation "
      "leaves them out",
      trained_tests.size(), rows);
  return is_trained;
}

}  // namespace paramo
