// The forward and backward pass through one part of an MLP.
//
// A column-parallel layer computes some of the outputs from all inputs. The
// row-parallel layer after it turns exactly those into a term of all its
// outputs. The pair therefore needs one sum over the parts in each direction.
// Source: Shoeybi et al. 2019, section 3.
#pragma once

#include <functional>
#include <span>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"
#include "common/model/compute.h"
#include "worker/parallel/layout.h"
#include "worker/parallel/part_state.h"

namespace paramo {

// Borrows its arguments. Errors: those of `sum`. Threads: one.
class PartLayers {
 public:
  using Matrix = std::vector<float>;  // one row per example, at least one
  using Tape = std::vector<Matrix>;   // the input of each layer
  // Adds up the arrays of all parts of a layer, in place.
  using Sum = std::function<absl::Status(std::span<float>)>;

  PartLayers(const std::vector<size_t>& widths, const PartLayout& layout,
             PartState& state, Compute& compute, Sum sum)
      : widths_(widths),
        layout_(layout),
        state_(state),
        compute_(compute),
        sum_(std::move(sum)) {}

  size_t inputs() const { return widths_[layout_.layers.begin]; }
  size_t outputs() const { return widths_[layout_.layers.end]; }

  // Maps [m, inputs] to [m, outputs], and fills `tape` unless it is null.
  absl::StatusOr<Matrix> Forward(Matrix input, Tape* tape);

  // Adds to the state's gradients. `delta` is the gradient of the output before
  // its ReLU; the result is the same for the previous stage, if there is one.
  absl::StatusOr<Matrix> Backward(Matrix delta, Tape tape);

 private:
  const std::vector<size_t>& widths_;
  const PartLayout& layout_;
  PartState& state_;
  Compute& compute_;
  const Sum sum_;
};

}  // namespace paramo
