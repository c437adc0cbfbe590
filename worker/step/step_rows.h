// The rows of one sparse step, from the pull through the model to the push.
#pragma once

#include <cstddef>
#include <span>
#include <vector>

#include "common/model/sparse_tables.h"
#include "common/threads/threads.h"
#include "worker/compute/tensor_buffer.h"
#include "worker/step/step_input.h"

namespace paramo {

// One side of a StepWork. The model computes in the buffers of the requests if
// a table's keys have the order of their plan. Other rows are copied once.
//
// Borrows `tables` and `devices`, which is null for the CPU. Threads: one.
class StepRows {
 public:
  StepRows(const std::vector<SparseTable>& tables, const Threads& threads,
           DeviceGroup* devices);

  // Return the buffers of the requests, by table and in the order of its plan.
  // For the same input, the buffers keep their addresses and values.
  std::vector<std::span<float>> FitPull(const StepInput& input);
  std::vector<std::span<float>> FitPush(const StepInput& input);

  // Returns the pulled rows in the model's order.
  ConstRows TakePulled(const StepInput& input);
  // Returns the buffers for the model's gradients. Call CompletePush once the
  // gradients are final.
  MutableRows FitGradients(const StepInput& input);
  void CompletePush(const StepInput& input);

 private:
  struct Buffers {
    TensorBuffer in_model_order;
    std::vector<std::vector<float>> in_plan_order;  // by table, if different
  };

  std::vector<std::span<float>> Fit(const StepInput& input,
                                    Buffers& buffers) const;

  const std::vector<SparseTable>& tables_;
  const Threads threads_;
  Buffers rows_;
  Buffers gradients_;
};

}  // namespace paramo
