// The rows of one sparse step, from the pull through the model to the push.
#pragma once

#include <cstddef>
#include <vector>

#include "absl/types/span.h"
#include "common/model/sparse_tables.h"
#include "worker/compute/tensor_buffer.h"
#include "worker/step/step_input.h"

namespace paramo {

// One side of a StepWork. The model computes with the buffers of the requests.
// Only a table whose keys are not in the order of their plan is copied, which
// happens to the weights of a DeepFM with two tables.
//
// Borrows `tables` and `devices`, which is null for the CPU. Threads: one.
class StepRows {
 public:
  StepRows(const std::vector<SparseTable>& tables, DeviceGroup* devices);

  // Return the buffers of the requests, by table and in the order of its plan.
  // For the same input, the buffers keep their addresses and values.
  std::vector<absl::Span<float>> FitPull(const StepInput& input);
  std::vector<absl::Span<float>> FitPush(const StepInput& input);

  // Returns the pulled rows in the model's order.
  ConstRows TakePulled(const StepInput& input);
  // Returns the buffers for the model's gradients. Call CompletePush once the
  // gradients are final.
  MutableRows FitGradients(const StepInput& input);
  void CompletePush(const StepInput& input);

 private:
  struct Buffers {
    TensorBuffer in_model_order;
    std::vector<std::vector<float>> in_plan_order;  // by table; mostly empty
  };

  std::vector<absl::Span<float>> Fit(const StepInput& input,
                                     Buffers& buffers) const;

  const std::vector<SparseTable>& tables_;
  Buffers rows_;
  Buffers gradients_;
};

}  // namespace paramo
