#include "worker/data/phase_progress.h"

#include <cmath>
#include <optional>
#include <utility>

#include "absl/strings/str_format.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "worker/data/stop_request.h"

namespace paramo {
namespace {

constexpr absl::Duration kLongPhase = absl::Seconds(5);

}  // namespace

PhaseProgress::PhaseProgress(std::string activity, const char* unit,
                             const Clock* clock)
    : activity_(std::move(activity)),
      unit_(unit),
      clock_(clock != nullptr ? *clock : steady_clock_) {}

absl::Status PhaseProgress::Advance(uint64_t done, double fraction) {
  if (!std::exchange(has_advanced_, true)) LogDebug("began %s", activity_);
  FaultPoint("worker.phase.advanced");
  if (StopFlag()) {
    line_.Clear();
    LogInfo("interrupted while %s", activity_);
    return CheckStopRequest();
  }
  const absl::Duration now = clock_.Now();
  done_ = done;
  items_.Observe(static_cast<double>(done), now);
  fraction_.Observe(fraction, now);
  if (!line_.IsDue(now)) return absl::OkStatus();
  std::string text = activity_;
  // A worker that takes over the data of another reads more than it expected.
  if (fraction > 0 && fraction <= 1) {
    absl::StrAppendFormat(&text, ", %.0f%%", std::floor(100 * fraction));
  }
  absl::StrAppendFormat(&text, ": %d %s", done, unit_);
  if (const std::optional<double> rate = items_.per_second()) {
    absl::StrAppendFormat(&text, ", %.0f %s/s", *rate, unit_);
  }
  line_.Show(text + DescribeRemaining(fraction_.Remaining(1)), now);
  return absl::OkStatus();
}

void PhaseProgress::Finish() {
  line_.Clear();
  const absl::Duration time = clock_.Now() - began_;
  LogLine(time < kLongPhase ? LogLevel::kDebug : LogLevel::kInfo,
          absl::StrFormat("%s: %d %s in %.1f s", activity_, done_, unit_,
                          absl::ToDoubleSeconds(time)));
}

}  // namespace paramo
