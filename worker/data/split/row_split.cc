#include "worker/data/split/row_split.h"

#include <algorithm>
#include <map>
#include <span>
#include <utility>

#include "common/base/log.h"
#include "common/base/random.h"
#include "common/text/unicode.h"
#include "worker/data/indexed_dataset.h"
#include "worker/data/split/row_census.h"
#include "worker/data/split/training_summary.h"

namespace paramo {
namespace {

bool HasRowBit(const std::vector<uint8_t>& bits, uint64_t place) {
  return (bits[place / 8] >> (place % 8) & 1) != 0;
}

// Sums up where a block has the rows whose values hash to a twentieth. `number`
// is that of its first row, and depends on the first row of its file.
uint64_t HashRowOrder(const BlockRows& rows, uint64_t number) {
  uint64_t hash = 0;
  for (uint64_t place = 0; place < rows.totals.rows; ++place) {
    hash += HasRowBit(rows.held_out, place) ? Mix64(number + place)
                                            : number + place;
  }
  return hash;
}

}  // namespace

RowSplit::RowSplit(const ExampleFormat& format,
                   std::span<const DataBlock> blocks, size_t train_blocks,
                   std::vector<BlockRows> rows)
    : rule_(format.split),
      is_mixed_(format.earlier != nullptr && rule_ == SplitRule::kUndecided),
      train_blocks_(train_blocks),
      rows_(std::move(rows)),
      is_excluded_(rows_.size()) {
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
  const RowCensus census{std::span(rows_).first(train_blocks_)};
  files_ = IdentifyFiles(format, blocks, train_blocks_, rows_,
                         census.AreRowsDistinct());
  refusal_ = files_.refusal;
  if (rule_ == SplitRule::kOrder) {
    files_ = {};
    return;
  }
  if (rule_ == SplitRule::kUndecided) rule_ = census.ChooseRule();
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
  if (rule() == SplitRule::kPlaceInFile) CompareOrders(format, blocks);
  if (rule_ != SplitRule::kUndecided) ExcludeOtherSplits(format);
}

bool RowSplit::IsTraining(size_t block, uint64_t place) const {
  return !(files_.mode == RunFiles::Mode::kIncrement &&
           files_.repeated[block]) &&
         !IsSetAside(block, place);
}

bool RowSplit::HoldsOut(size_t block, uint64_t place) const {
  return !is_excluded_[block] && IsSetAside(block, place);
}

bool RowSplit::IsSetAside(size_t block, uint64_t place) const {
  if (train_blocks_ < rows_.size()) return block >= train_blocks_;
  if (rule_ != SplitRule::kValues && rule_ != SplitRule::kId) {
    return IsHeldOut(numbers_[block] + place);
  }
  const std::vector<uint8_t>& bits = rule_ == SplitRule::kId
                                         ? rows_[block].held_out_by_id
                                         : rows_[block].held_out;
  return HasRowBit(bits, place);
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

void RowSplit::CompareOrders(const ExampleFormat& format,
                             std::span<const DataBlock> blocks) {
  std::map<uint64_t, uint64_t> orders;  // by file
  if (format.earlier != nullptr) {
    for (const auto& [file, hash] : format.earlier->summary.orders) {
      orders[file] = hash;
    }
  }
  uint64_t sum = 0;
  for (size_t block = 0; block < blocks.size(); ++block) {
    sum += HashRowOrder(rows_[block], numbers_[block]);
    if (block + 1 < blocks.size() && blocks[block + 1].begin != 0) continue;
    const uint64_t hash = std::exchange(sum, 0) | 1;
    uint64_t& known =
        orders.try_emplace(files_.fingerprints[block], hash).first->second;
    if (known == hash) continue;
    known = 0;
    LogWarning(
        "%s supplies no held-out rows, because the model has also trained its "
        "rows in another order; keep the order of each file, or start the "
        "model with data.id",
        blocks[block].path);
  }
  for (size_t block = 0; block < blocks.size(); ++block) {
    is_excluded_[block] = orders[files_.fingerprints[block]] == 0;
  }
  for (const auto& [file, hash] : orders) files_.orders.push_back({file, hash});
}

// A hash keeps a row on its side in any file, if all runs have followed it.
void RowSplit::ExcludeOtherSplits(const ExampleFormat& format) {
  if (format.earlier == nullptr) return;
  if (!is_mixed_ && rule_ != SplitRule::kPlaceInFile) return;
  if (files_.has_rewritten_files ||
      (is_mixed_ && format.earlier->summary.files.empty())) {
    is_excluded_.assign(rows_.size(), true);
    LogWarning(
        "earlier runs may have trained the rows that this run would hold out; "
        "for held-out figures, give a data.test_file, or keep each day's rows "
        "in files of their own. If rows of different days only look alike, "
        "start the model with data.id");
  } else if (is_mixed_ && std::ranges::contains(files_.repeated, true)) {
    is_excluded_ = files_.repeated;
    LogInfo(
        "the model has had a data.test_file, so files of earlier runs supply "
        "no held-out rows");
  }
}

void RowSplit::LogWarnings(const ExampleFormat& format) const {
  const bool repeats = std::ranges::contains(files_.repeated, true);
  if (files_.mode == RunFiles::Mode::kRepeat) {
    LogWarning(
        "earlier runs trained on all of these files, and with model.l2 a file "
        "counts once, so this run learns nothing; for more epochs, train on "
        "the files of all earlier runs together. To repeat a run with other "
        "settings, first undo it with `paramo model resume`");
  } else if (files_.mode == RunFiles::Mode::kIncrement && repeats &&
             !is_mixed_) {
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
  if (rule_ == SplitRule::kPlaceInFile && !repeats &&
      !files_.has_rewritten_files && format.earlier != nullptr &&
      !format.earlier->summary.files.empty()) {
    LogWarning(
        "many rows have equal features, so they are held out by their place in "
        "their file; if these files repeat rows of earlier runs, held-out "
        "figures are inflated. A model that starts with data.id avoids this");
  }
}

}  // namespace paramo
