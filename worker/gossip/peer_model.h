// One gossip peer's dense model and its optimizer.
#pragma once

#include <span>
#include <string>
#include <vector>

#include "worker/replicated/local_replica.h"
#include "worker/step/workload.h"

namespace paramo {

// Starts with the initial weights of the job's seed. Borrows the workload.
// Threads: one.
class PeerModel {
 public:
  explicit PeerModel(const Workload& work);

  // All tensors in order. The caller may change them between steps.
  std::span<float> values() { return values_; }

  // Takes one optimizer step, and returns the loss before it.
  // Errors: OUT_OF_RANGE  the loss or the update is not finite; the device's
  absl::StatusOr<double> Step(const Batch& batch, uint64_t step);
  absl::StatusOr<double> Evaluate();

  // Replaces the .npz file atomically, even if several peers name the same one.
  absl::Status Save(const std::string& file) const;
  // Errors: INVALID_ARGUMENT  the file holds another model; those of TensorFile
  absl::Status Load(const std::string& file);

 private:
  const Workload& work_;
  LocalReplica replica_;
  std::vector<float> values_;
  std::vector<float> gradients_;
  // By tensor.
  std::vector<std::span<float>> value_spans_;
  std::vector<std::span<const float>> parameters_;
  std::vector<std::span<float>> gradient_spans_;
};

}  // namespace paramo
