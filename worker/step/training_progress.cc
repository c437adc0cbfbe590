#include "worker/step/training_progress.h"

#include <algorithm>
#include <cmath>
#include <string>

#include "absl/strings/str_format.h"

namespace paramo {
namespace {

constexpr absl::Duration kWindow = absl::Seconds(2);

}  // namespace

TrainingProgress::TrainingProgress(size_t epochs, size_t workers,
                                   const Clock& clock)
    : epochs_(epochs),
      has_peers_(workers > 1),
      clock_(clock),
      line_(clock.Now()),
      window_began_(clock.Now()) {}

void TrainingProgress::AddStep(double epochs_done, uint64_t examples,
                               double loss) {
  const absl::Duration now = clock_.Now();
  // The data of a dead worker may belong to an earlier epoch.
  epochs_done_ = std::max(epochs_done_, epochs_done);
  forecast_.Observe(epochs_done_, now);
  examples_ += examples;
  loss_sum_ += loss * static_cast<double>(examples);
  if (!line_.IsDue(now) || examples_ == 0) return;

  const absl::Duration time = now - window_began_;
  const auto total = static_cast<double>(epochs_);
  const auto count = static_cast<double>(examples_);
  // Both forms fit into 80 columns.
  line_.Show(
      absl::StrFormat(
          "epoch %.0f of %d, %.0f%%%s: loss %.4f, %.0f examples/s%s%s",
          std::min(std::floor(epochs_done_) + 1, total), epochs_,
          std::floor(100 * epochs_done_ / total), has_peers_ ? "" : " in all",
          loss_sum_ / count, count / absl::ToDoubleSeconds(time),
          has_peers_ ? " in this worker" : "",
          DescribeRemaining(forecast_.Remaining(total))),
      now);
  if (time < kWindow) return;
  window_began_ = now;
  examples_ = 0;
  loss_sum_ = 0;
}

}  // namespace paramo
