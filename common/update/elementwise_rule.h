// The loop around rules that treat the elements of a row alike. A rule supplies
// a kernel:
//
//   struct Kernel {
//     static constexpr uint32_t kSlots;  // those of one float per element
//     struct Step {                    // constants of one row's step
//       // state[0] is the value, state[1 + k] slot k; both are replaced.
//       void Scalar(float grad, float* state) const;    // defines the answer
//       template <class D, class V>
//       void Vector(D d, V grad, V* state) const;       // the same bits
//     };
//     static constexpr bool kCountsSteps;  // whether rows count their steps
//     Step AtStep(uint32_t step,           // `step` counts from 1; 0 if not
//                 double lr_scale) const;
//
//     // Only where the row as a whole has slots, behind the others: replaces
//     // them, and gives the constants for this row.
//     static constexpr uint32_t kRowSlots;
//     Step AtRow(Step step, double sum_of_squares,  // of the gradient
//                uint32_t dim, float* row_slots) const;
//   };
#pragma once

#include <cmath>
#include <cstdint>
#include <cstring>
#include <limits>
#include <memory>
#include <utility>

#include "common/base/check.h"
#include "common/base/simd.h"
#include "common/update/reduce.h"
#include "common/update/row_header.h"
#include "common/update/rule.h"

namespace paramo {

template <class Kernel>
constexpr uint32_t RowSlotsOf() {
  if constexpr (requires { Kernel::kRowSlots; }) {
    return Kernel::kRowSlots;
  } else {
    return 0;
  }
}

template <class Kernel>
class ElementwiseRule final : public Rule {
 public:
  // The kernel gets g + `weight_decay` w in place of the gradient g.
  ElementwiseRule(RuleInfo info, Kernel kernel, double weight_decay = 0)
      : info_(std::move(info)),
        kernel_(kernel),
        weight_decay_(static_cast<float>(weight_decay)) {
    PARAMO_CHECK(info_.SlotFloats(/*dim=*/9) == StateFloats(9) - 9);
  }

  const RuleInfo& info() const override { return info_; }
  uint32_t Apply(const RuleBatch& batch) const override {
    return ForEachRow<hn::ScalableTag<float>>(batch);
  }
  uint32_t ApplyScalar(const RuleBatch& batch) const override {
    return ForEachRow<ScalarLanes>(batch);
  }
  uint32_t ApplyAtWidth(const RuleBatch& batch, uint32_t lanes) const override {
    PARAMO_CHECK(lanes == 1 || lanes == 4 || lanes == 8);
    return lanes == 1   ? ForEachRow<hn::CappedTag<float, 1>>(batch)
           : lanes == 4 ? ForEachRow<hn::CappedTag<float, 4>>(batch)
                        : ForEachRow<hn::CappedTag<float, 8>>(batch);
  }

 private:
  using Step = typename Kernel::Step;
  static constexpr size_t kArrays = 1 + Kernel::kSlots;
  static constexpr size_t kRowSlots = RowSlotsOf<Kernel>();

  // Of value and slots.
  static constexpr size_t StateFloats(uint32_t dim) {
    return kArrays * dim + kRowSlots;
  }

  // A row is changed in place; what it was is kept beside it, and put back if
  // some of it is not finite. Room for Adam and a decayed gradient on a
  // tensor's block of 4,096 values; wider rows pay one allocation per call.
  static constexpr size_t kStackFloats = 4 * 4096;

  // `Lanes` is ScalarLanes or a Highway tag of f32.
  template <class Lanes>
  uint32_t ForEachRow(const RuleBatch& batch) const;

  // Writes grad + weight_decay_ value to `out`, and returns `out`.
  template <class Lanes>
  const float* AddDecay(const float* grad, const float* value, uint32_t dim,
                        float* out) const;

  // Each takes `state` one step on, leaves what it was in `before`, and returns
  // whether it is finite.
  template <class Lanes>
  bool Row(const Step& step, float* state, const float* grad, uint32_t dim,
           float* before) const;
  template <class D>
  static bool VectorRange(const Step step, float* state, const float* grad,
                          uint32_t dim, float* before);
  static bool ScalarRange(const Step& step, float* state, const float* grad,
                          uint32_t dim, size_t begin, float* before);

  const RuleInfo info_;
  const Kernel kernel_;
  const float weight_decay_;
};

template <class Kernel>
template <class Lanes>
uint32_t ElementwiseRule<Kernel>::ForEachRow(const RuleBatch& batch) const {
  const size_t floats = StateFloats(batch.dim);
  alignas(64) float on_stack[kStackFloats];
  std::unique_ptr<float[]> on_heap;
  float* before = on_stack;
  if (floats + batch.dim > kStackFloats) {
    on_heap.reset(new float[floats + batch.dim]);
    before = on_heap.get();
  }

  uint32_t skipped = 0;
  uint32_t step_number = 0;  // of `step`
  Step step = kernel_.AtStep(Kernel::kCountsSteps ? 1 : 0, batch.lr_scale);
  if (Kernel::kCountsSteps) step_number = 1;
  for (size_t i = 0; i < batch.n; ++i) {
    std::byte* row = batch.rows[i];
    auto* header = reinterpret_cast<RowHeader*>(row);
    auto* state = reinterpret_cast<float*>(row + sizeof(RowHeader));
    if (Kernel::kCountsSteps) {
      const uint32_t number =
          header->step +
          (header->step < std::numeric_limits<uint32_t>::max() ? 1 : 0);
      if (number != step_number) {
        step_number = number;
        step = kernel_.AtStep(number, batch.lr_scale);
      }
    }
    const float* grad = batch.grads[i];
    if (weight_decay_ != 0) {
      grad = AddDecay<Lanes>(grad, state, batch.dim, before + floats);
    }
    if (Row<Lanes>(step, state, grad, batch.dim, before)) {
      if (Kernel::kCountsSteps) header->step = step_number;
    } else {
      std::memcpy(state, before, floats * sizeof(float));
      ++skipped;
      if (batch.skipped != nullptr) batch.skipped[i] = true;
    }
  }
  return skipped;
}

template <class Kernel>
template <class Lanes>
const float* ElementwiseRule<Kernel>::AddDecay(const float* grad,
                                               const float* value, uint32_t dim,
                                               float* out) const {
  size_t i = 0;
  if constexpr (!std::is_same_v<Lanes, ScalarLanes>) {
    const Lanes d;
    const auto decay = hn::Set(d, weight_decay_);
    for (; i + hn::Lanes(d) <= dim; i += hn::Lanes(d)) {
      const auto sum =
          hn::MulAdd(decay, hn::LoadU(d, value + i), LoadFloats(d, grad + i));
      hn::StoreU(sum, d, out + i);
    }
  }
  for (; i < dim; ++i) {
    out[i] = std::fma(weight_decay_, value[i], LoadFloat(grad, i));
  }
  return out;
}

template <class Kernel>
template <class Lanes>
bool ElementwiseRule<Kernel>::Row(const Step& step, float* state,
                                  const float* grad, uint32_t dim,
                                  float* before) const {
  Step of_row = step;
  bool finite = true;
  if constexpr (kRowSlots > 0) {
    float* row_slots = state + kArrays * dim;
    std::memcpy(before + kArrays * dim, row_slots, kRowSlots * sizeof(float));
    of_row =
        kernel_.AtRow(step, SumOfSquares<Lanes>(grad, dim), dim, row_slots);
    for (size_t k = 0; k < kRowSlots; ++k) {
      finite = finite && std::isfinite(row_slots[k]);
    }
  }
  if constexpr (std::is_same_v<Lanes, ScalarLanes>) {
    return ScalarRange(of_row, state, grad, dim, /*begin=*/0, before) && finite;
  } else {
    return VectorRange<Lanes>(of_row, state, grad, dim, before) && finite;
  }
}

// Elements [begin, dim): the whole row of the scalar twin, the tail of the
// vector loop.
template <class Kernel>
bool ElementwiseRule<Kernel>::ScalarRange(const Step& step, float* state,
                                          const float* grad, uint32_t dim,
                                          size_t begin, float* before) {
  bool finite = true;
  for (size_t i = begin; i < dim; ++i) {
    float element[kArrays];
    for (size_t k = 0; k < kArrays; ++k) {
      element[k] = before[k * dim + i] = state[k * dim + i];
    }
    step.Scalar(LoadFloat(grad, i), element);
    for (size_t k = 0; k < kArrays; ++k) {
      state[k * dim + i] = element[k];
      finite = finite && std::isfinite(element[k]);
    }
  }
  return finite;
}

template <class Kernel>
template <class D>
bool ElementwiseRule<Kernel>::VectorRange(const Step step, float* state,
                                          const float* grad, uint32_t dim,
                                          float* before) {
  const D d;
  using V = hn::Vec<decltype(d)>;
  const size_t lanes = hn::Lanes(d);
  const V zero = hn::Zero(d);
  V poison = zero;  // x - x is 0 or, unless x is finite, NaN; an Or keeps that
  size_t i = 0;
  for (; i + lanes <= dim; i += lanes) {
    V element[kArrays];
    for (size_t k = 0; k < kArrays; ++k) {
      element[k] = hn::LoadU(d, state + k * dim + i);
      hn::StoreU(element[k], d, before + k * dim + i);
    }
    step.Vector(d, LoadFloats(d, grad + i), element);
    for (size_t k = 0; k < kArrays; ++k) {
      hn::StoreU(element[k], d, state + k * dim + i);
      poison = hn::Or(poison, hn::Sub(element[k], element[k]));
    }
  }
  const bool finite = hn::AllTrue(d, hn::Eq(poison, zero));
  return (i == dim || ScalarRange(step, state, grad, dim, i, before)) && finite;
}

}  // namespace paramo
