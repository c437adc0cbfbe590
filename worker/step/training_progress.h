// Tells the user how far training has got.
#pragma once

#include <cstddef>
#include <cstdint>

#include "common/base/progress_line.h"
#include "common/clock/clock.h"

namespace paramo {

// Shows, for example, "epoch 2 of 5, 31% in all: loss 0.4312, 84000 examples/s,
// 3 min left". With several workers, the line says that the rate is this
// worker's. Threads: one.
class TrainingProgress {
 public:
  TrainingProgress(size_t epochs, size_t workers, const Clock& clock);

  // Counts a step of this worker. `epochs_done` includes the fraction of the
  // current epoch that the whole job has read.
  void AddStep(double epochs_done, uint64_t examples, double loss);
  // Call it before output on stdout.
  void Clear() { line_.Clear(); }

 private:
  const size_t epochs_;
  const bool has_peers_;
  const Clock& clock_;
  ProgressLine line_;
  Forecast forecast_;
  double epochs_done_ = 0;

  // Of the steps since `window_began_`, which is up to a few seconds ago.
  absl::Duration window_began_;
  uint64_t examples_ = 0;
  double loss_sum_ = 0;  // weighted by examples
};

}  // namespace paramo
