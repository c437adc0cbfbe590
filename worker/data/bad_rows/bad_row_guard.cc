#include "worker/data/bad_rows/bad_row_guard.h"

#include <algorithm>
#include <span>

#include "absl/strings/str_cat.h"
#include "worker/data/files/example_files.h"

namespace paramo {
namespace {

// The estimate of all rows is too low if the rows so far are longer or less
// compressed than the rest, so a refusal needs a wide margin and a large
// sample.
constexpr double kEstimateMargin = 4;
constexpr uint64_t kEstimateBadRowsMin = 10'000;

}  // namespace

BadRowGuard::BadRowGuard(const BadRowLimit& limit,
                         std::span<const DataBlock> blocks)
    : limit_(limit) {
  for (const DataBlock& block : blocks) all_bytes_ += block.bytes;
}

void BadRowGuard::StartBlock(const DataBlock& block) {
  earlier_bytes_ += block_bytes_;
  block_bytes_ = block.bytes;
  progress_ = 0;
}

absl::Status BadRowGuard::Admit(const BadRow& row, const Position& position) {
  ++counts_[row.cause];
  const uint64_t bad = counts_.Total();
  if (limit_.percent > 0 ? !IsFarPastShare(bad) : bad <= limit_.rows) {
    return absl::OkStatus();
  }
  return position.Error(
      absl::StrCat(row.problem, ". Reading stopped at ", bad, " bad rows (",
                   counts_.Describe(), "); ", DescribeLimit(limit_),
                   ". Correct the data or the job file, or raise the limit"));
}

// A pipe has no size, and so no estimate.
bool BadRowGuard::IsFarPastShare(uint64_t bad) const {
  const double bytes = earlier_bytes_ + progress_ * block_bytes_;
  if (bad < kEstimateBadRowsMin || bytes <= 0) return false;
  const double all_rows = (examples_ + bad) * std::max(all_bytes_ / bytes, 1.0);
  return 100.0 * bad > kEstimateMargin * limit_.percent * all_rows;
}

}  // namespace paramo
