// Decides which rows are trained on and which are held out
// (docs/adr/0030-daily-runs.md).
#pragma once

#include <cstdint>
#include <vector>

#include "absl/status/status.h"
#include "absl/types/span.h"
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
  RowSplit(const ExampleFormat& format, absl::Span<const DataBlock> blocks,
           size_t train_blocks, std::vector<BlockRows> rows);

  // Under RunFiles::Mode::kIncrement, a row may be neither.
  bool IsTraining(size_t block, uint64_t place) const;
  bool HoldsOut(size_t block, uint64_t place) const;
  uint64_t CountTraining(size_t block) const;

  uint64_t rows(size_t block) const { return rows_[block].totals.rows; }
  const RunFiles& files() const { return files_; }
  // INVALID_ARGUMENT if the run must not train on this data.
  const absl::Status& refusal() const { return refusal_; }
  SplitRule rule() const { return rule_; }

 private:
  bool HasTrainingRows() const;
  void LogWarnings(const ExampleFormat& format) const;

  SplitRule rule_ = SplitRule::kOrder;
  size_t train_blocks_ = 0;
  std::vector<BlockRows> rows_;
  std::vector<uint64_t> numbers_;  // of each block's first row
  RunFiles files_;
  absl::Status refusal_;
};

}  // namespace paramo
