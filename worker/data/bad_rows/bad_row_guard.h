// Stops a reader as soon as its bad rows show that the data is past the limit.
// ReportBadRows has the last word on data that gets through.
#pragma once

#include <cstdint>
#include <span>

#include "absl/status/status.h"
#include "common/features/example.h"
#include "worker/data/bad_rows/bad_row_report.h"
#include "worker/data/formats/bad_row.h"

namespace paramo {

// Life: one pass over some of the blocks. Threads: one.
class BadRowGuard {
 public:
  // `blocks` are those of all data.
  BadRowGuard(const BadRowLimit& limit, std::span<const DataBlock> blocks);

  void StartBlock(const DataBlock& block);
  // Takes the examples of a piece, and the progress of ExamplePiece::Finish.
  void Advance(uint64_t examples, double progress) {
    examples_ += examples;
    progress_ = progress;
  }

  // Errors: INVALID_ARGUMENT if the bad rows exceed a number of rows, or are
  //         several times a share of the estimated rows of all data.
  absl::Status Admit(const BadRow& row, const Position& position);

 private:
  bool IsFarPastShare(uint64_t bad) const;

  const BadRowLimit limit_;
  double all_bytes_ = 0;
  double earlier_bytes_ = 0;  // of the blocks before the current one
  double block_bytes_ = 0;
  double progress_ = 0;  // in the current block
  uint64_t examples_ = 0;
  BadRowCounts counts_;
};

}  // namespace paramo
