// Decides which rows are trained on and which are held out
// (docs/adr/0030-daily-runs.md).
#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "absl/status/status.h"
#include "common/features/example.h"
#include "worker/data/files/example_files.h"
#include "worker/data/files/run_files.h"

namespace paramo {

// The result does not depend on how files are divided into blocks.
class RowSplit {
 public:
  RowSplit() = default;
  // The blocks from `train_blocks` on are test data. SplitRule::kOrder needs
  // only the numbers of rows. Logs what could make held-out figures misleading.
  RowSplit(const ExampleFormat& format, std::span<const DataBlock> blocks,
           size_t train_blocks, std::vector<BlockRows> rows);

  // A row may be neither: under RunFiles::Mode::kIncrement, and if it is set
  // aside now although an earlier run may have trained it.
  bool IsTraining(size_t block, uint64_t place) const;
  bool HoldsOut(size_t block, uint64_t place) const;
  uint64_t CountTraining(size_t block) const;

  uint64_t rows(size_t block) const { return rows_[block].totals.rows; }
  const RunFiles& files() const { return files_; }
  std::vector<uint64_t>& trained_tests() { return files_.trained_tests; }
  // INVALID_ARGUMENT if the run must not train on this data.
  const absl::Status& refusal() const { return refusal_; }
  // The rule for the model to record. It is kUndecided once any run of the
  // model has trained the rows that a rule would hold out.
  SplitRule rule() const { return is_mixed_ ? SplitRule::kUndecided : rule_; }

 private:
  bool IsSetAside(size_t block, uint64_t place) const;
  bool HasTrainingRows() const;
  // Sets files_.orders, and excludes the files whose order has changed.
  void CompareOrders(const ExampleFormat& format,
                     std::span<const DataBlock> blocks);
  // Excludes the files in which earlier runs may have set other rows aside.
  void ExcludeOtherSplits(const ExampleFormat& format);
  void LogWarnings(const ExampleFormat& format) const;

  SplitRule rule_ = SplitRule::kOrder;
  bool is_mixed_ = false;  // earlier runs have followed no common rule
  size_t train_blocks_ = 0;
  std::vector<BlockRows> rows_;
  std::vector<uint64_t> numbers_;  // of each block's first row
  std::vector<bool> is_excluded_;  // by block: it supplies no held-out rows
  RunFiles files_;
  absl::Status refusal_;
};

}  // namespace paramo
