#include "worker/data/read_progress.h"

#include <cmath>
#include <optional>
#include <string>

#include "absl/strings/str_format.h"

namespace paramo {

void ReadProgress::Observe(uint64_t rows, double fraction) {
  const absl::Duration now = clock_.Now();
  rows_.Observe(static_cast<double>(rows), now);
  fraction_.Observe(fraction, now);
  if (!line_.IsDue(now)) return;
  std::string text = activity_;
  // A worker that takes over the data of another reads more than it expected.
  if (fraction > 0 && fraction <= 1) {
    absl::StrAppendFormat(&text, ", %.0f%%", std::floor(100 * fraction));
  }
  absl::StrAppendFormat(&text, ": %d rows", rows);
  if (const std::optional<double> rate = rows_.per_second()) {
    absl::StrAppendFormat(&text, ", %.0f rows/s", *rate);
  }
  line_.Show(text + DescribeRemaining(fraction_.Remaining(1)), now);
}

}  // namespace paramo
