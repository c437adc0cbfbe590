#include "worker/data/split/row_census.h"

#include <bit>
#include <span>
#include <vector>

#include "common/base/log.h"
#include "common/text/unicode.h"

namespace paramo {
namespace {

constexpr double kMostly = 2.0 / 3;
// Estimates that differ by less may be of equal counts.
constexpr double kEstimateRatio = 1.15;
// More equal rows than this suggest that the features have few combinations.
constexpr double kCopiesMax = 4;

uint64_t CountSetBits(const std::vector<uint8_t>& bytes) {
  uint64_t count = 0;
  for (const uint8_t bits : bytes) count += std::popcount(bits);
  return count;
}

}  // namespace

RowCensus::RowCensus(std::span<const BlockRows> blocks) {
  BlockRows all;
  for (const BlockRows& block : blocks) {
    all.distinct.Merge(block.distinct);
    all.labelled.Merge(block.labelled);
    all.ids.Merge(block.ids);
    rows_ += block.totals.rows;
    with_id_ += block.totals.with_id;
    held_out_by_values_ += CountSetBits(block.held_out);
    held_out_by_id_ += CountSetBits(block.held_out_by_id);
  }
  distinct_ = all.distinct.Estimate();
  labelled_ = all.labelled.Estimate();
  ids_ = all.ids.Estimate();
}

// A hash puts equal rows on one side. That is right for copies of a row, which
// share their id and label. If rows are often equal by chance, whole categories
// or a large part of the data would never be trained.
SplitRule RowCensus::ChooseRule() const {
  const uint64_t held_out_max = rows_ / 10 + 10;
  if (with_id_ > 0 && with_id_ >= kMostly * rows_ &&
      ids_ >= kMostly * labelled_ && held_out_by_id_ <= held_out_max) {
    return SplitRule::kId;
  }
  const bool suits_hash = distinct_ >= kMostly * rows_ || MayHaveCopies();
  return suits_hash && held_out_by_values_ <= held_out_max
             ? SplitRule::kValues
             : SplitRule::kPlaceInFile;
}

bool RowCensus::AreRowsDistinct() const {
  const SplitRule rule = ChooseRule();
  return rule == SplitRule::kId ||
         (rule == SplitRule::kValues && distinct_ >= kMostly * rows_);
}

// Rows occur a few times each, and always with the same label.
bool RowCensus::MayHaveCopies() const {
  return labelled_ < kEstimateRatio * distinct_ &&
         rows_ < kCopiesMax * labelled_;
}

void RowCensus::LogWarnings(const ExampleFormat& format, SplitRule rule) const {
  if (rule == SplitRule::kUndecided || rows_ == 0) return;
  if (rule == SplitRule::kId && with_id_ < rows_) {
    LogWarning(
        "%d of %d rows have no id in column %s, so they are trained and never "
        "held out. If they return with an id, held-out figures are inflated",
        rows_ - with_id_, rows_, Quoted(format.split_id));
  } else if (with_id_ == 0 && !format.split_id.empty()) {
    LogWarning(
        "the training data has no ids in column %s; if earlier runs read these "
        "rows with ids, held-out figures are inflated. Check data.id",
        Quoted(format.split_id));
  }
  if (rule == SplitRule::kId && rows_ >= kEstimateRatio * labelled_) {
    LogWarning(
        "about %.0f %% of the rows repeat another row, with its id and label, "
        "and are trained again",
        100 * (1 - labelled_ / rows_));
  }
}

}  // namespace paramo
