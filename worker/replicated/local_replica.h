// A worker's copy of the dense tensors and their optimizer state.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "common/update/rule.h"
#include "paramo/tensor.h"

namespace paramo {

// Applies each tensor's rule, clipping and schedule block by block, with the
// servers' arithmetic. Threads: one.
class LocalReplica {
 public:
  explicit LocalReplica(const std::vector<Tensor>& tensors);
  // A replica without a cluster, which cannot Load or Store.
  explicit LocalReplica(const std::vector<TableSpec>& specs);
  LocalReplica(const LocalReplica&) = delete;
  LocalReplica& operator=(const LocalReplica&) = delete;

  // Everything that another worker needs to continue, as one buffer.
  std::span<float> state() { return state_; }
  void CopyValues(size_t tensor, std::span<float> values) const;
  void SetValues(size_t tensor, std::span<const float> values);

  // `gradients` holds those of all tensors in order.
  // Errors: OUT_OF_RANGE  an update is not finite; that block is unchanged
  absl::Status Apply(std::span<const float> gradients, uint64_t step);

  // Makes Apply do nothing, for a run that must not change the model.
  void Freeze() { is_frozen_ = true; }
  bool is_frozen() const { return is_frozen_; }

  // Copy the state from and to the cluster's tensors, one tensor at a time.
  absl::Status Load();
  absl::Status Store(
      absl::FunctionRef<absl::Status(const PushPart&)> send) const;

 private:
  struct Part {
    TableSpec spec;
    std::unique_ptr<Rule> rule;
    // One row record per block (docs/formats/row.md); they point into state_.
    std::vector<float*> records;
  };

  std::vector<float> state_;
  std::vector<Part> parts_;
  std::vector<Tensor> tensors_;
  bool is_frozen_ = false;
};

}  // namespace paramo
