// Divides each step's global batch among the peers that are currently alive.
#pragma once

#include <cstdint>
#include <optional>

#include "worker/data/shares/lanes.h"
#include "worker/step/workload.h"

namespace paramo {

// The global batches are those of the reference run. Borrows the workload.
// Threads: one.
class PeerBatches {
 public:
  explicit PeerBatches(const Workload& work);

  // The epochs that are complete before `step`, with a fraction, or nothing
  // after the last step.
  std::optional<double> EpochAt(uint64_t step);

  // Reads part `rank` of `size` nearly equal parts. It may be empty.
  // Errors: those of the data set
  absl::Status Read(uint64_t step, size_t rank, size_t size, Batch& out);

 private:
  const size_t features_;
  Lanes lanes_;
  BatchReader reader_;
  Batch lane_batch_;
};

}  // namespace paramo
