#include "worker/data/split/row_split.h"

#include <algorithm>
#include <utility>

#include "common/base/log.h"
#include "common/text/unicode.h"
#include "worker/data/indexed_dataset.h"
#include "worker/data/split/row_census.h"
#include "worker/data/split/training_summary.h"

namespace paramo {

RowSplit::RowSplit(const ExampleFormat& format,
                   absl::Span<const DataBlock> blocks, size_t train_blocks,
                   std::vector<BlockRows> rows)
    : rule_(format.split), train_blocks_(train_blocks), rows_(std::move(rows)) {
  uint64_t number = 0;
  bool starts_file = false;
  for (size_t b = 0; b < rows_.size(); ++b) {
    const BlockRows::Totals& totals = rows_[b].totals;
    starts_file |= rule_ != SplitRule::kOrder && blocks[b].begin == 0;
    if (totals.rows > 0 && std::exchange(starts_file, false)) {
      number = totals.first;
    }
    numbers_.push_back(number);
    number += totals.rows;
  }
  const RowCensus census(absl::MakeSpan(rows_).first(train_blocks_));
  const SplitRule suitable = census.ChooseRule();
  files_ = IdentifyFiles(format, blocks, train_blocks_, rows_,
                         /*distinct=*/suitable != SplitRule::kPlaceInFile);
  refusal_ = files_.refusal;
  if (rule_ == SplitRule::kOrder) {
    files_ = {};
    return;
  }
  if (rule_ == SplitRule::kUndecided) rule_ = suitable;
  if (train_blocks_ < rows_.size()) rule_ = SplitRule::kUndecided;
  if (files_.mode == RunFiles::Mode::kIncrement && !HasTrainingRows()) {
    files_.mode = RunFiles::Mode::kRepeat;
  }
  const auto has_weight = [](const BlockRows& block) {
    return block.totals.rows > 0 && block.totals.weighted > 0;
  };
  if (format.earlier == nullptr && !format.weight.empty() &&
      std::none_of(rows_.begin(), rows_.begin() + train_blocks_, has_weight)) {
    refusal_.Update(absl::InvalidArgumentError(
        "all weights in column " + Quoted(format.weight) +
        " are zero, so a new model would learn nothing; check data.weight"));
  }
  if (!refusal_.ok()) return;
  census.LogWarnings(format, rule_);
  LogWarnings(format);
}

bool RowSplit::IsTraining(size_t block, uint64_t place) const {
  return !(files_.mode == RunFiles::Mode::kIncrement &&
           files_.repeated[block]) &&
         !HoldsOut(block, place);
}

bool RowSplit::HoldsOut(size_t block, uint64_t place) const {
  if (train_blocks_ < rows_.size()) return block >= train_blocks_;
  if (rule_ != SplitRule::kValues && rule_ != SplitRule::kId) {
    return IsHeldOut(numbers_[block] + place);
  }
  const std::vector<uint8_t>& bits = rule_ == SplitRule::kId
                                         ? rows_[block].held_out_by_id
                                         : rows_[block].held_out;
  return (bits[place / 8] >> (place % 8) & 1) != 0;
}

uint64_t RowSplit::CountTraining(size_t block) const {
  // With test data, all rows of a block have the same role.
  if (train_blocks_ < rows_.size())
    return IsTraining(block, 0) ? rows(block) : 0;
  uint64_t count = 0;
  for (uint64_t place = 0; place < rows(block); ++place) {
    count += IsTraining(block, place);
  }
  return count;
}

bool RowSplit::HasTrainingRows() const {
  for (size_t block = 0; block < train_blocks_; ++block) {
    if (CountTraining(block) > 0) return true;
  }
  return false;
}

void RowSplit::LogWarnings(const ExampleFormat& format) const {
  const bool repeats = std::ranges::contains(files_.repeated, true);
  if (files_.mode == RunFiles::Mode::kRepeat) {
    LogWarning(
        "earlier runs trained on all of these files, and with model.l2 a file "
        "counts once, so this run learns nothing; for more epochs, train on "
        "the files of all earlier runs together. To repeat a run with other "
        "settings, first undo it with `paramo model resume`");
  } else if (files_.mode == RunFiles::Mode::kIncrement && repeats) {
    LogInfo("with model.l2, files of earlier runs supply only held-out rows");
  }
  BlockRows::Totals fresh;
  BlockRows::Totals known;
  for (size_t block = 0; block < train_blocks_; ++block) {
    BlockRows::Totals& sum = files_.repeated[block] ? known : fresh;
    sum.rows += rows(block);
    sum.weighted += rows_[block].totals.weighted;
  }
  if (fresh.weighted == 0 &&
      (fresh.rows > 0 || (known.rows > 0 && known.weighted == 0))) {
    LogWarning("all weights in column %s are zero%s", Quoted(format.weight),
               fresh.rows > 0 ? " in the new data" : "");
  }
  if (format.earlier == nullptr || rule_ == SplitRule::kUndecided) return;
  if (format.split == SplitRule::kUndecided) {
    LogWarning(
        "the model's last run had a test file or was of an earlier release; "
        "held-out figures are inflated as long as the data has rows of it");
  } else if (rule_ == SplitRule::kPlaceInFile && !repeats &&
             !format.earlier->summary.files.empty()) {
    LogWarning(
        "many rows have equal features, so they are held out by their place in "
        "their file; if these files repeat rows of earlier runs, held-out "
        "figures are inflated. A model that starts with data.id avoids this");
  }
}

}  // namespace paramo
