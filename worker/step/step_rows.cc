#include "worker/step/step_rows.h"

#include <cstdint>
#include <span>

#include "common/base/check.h"

namespace paramo {

StepRows::StepRows(const std::vector<SparseTable>& tables, DeviceGroup* devices)
    : tables_(tables),
      rows_{TensorBuffer(devices), {}},
      gradients_{TensorBuffer(devices), {}} {}

std::vector<absl::Span<float>> StepRows::FitPull(const StepInput& input) {
  return Fit(input, rows_);
}

std::vector<absl::Span<float>> StepRows::FitPush(const StepInput& input) {
  return Fit(input, gradients_);
}

ConstRows StepRows::TakePulled(const StepInput& input) {
  for (size_t t = 0; t < tables_.size(); ++t) {
    const std::span<const uint32_t> places = input.FindPlaces(t);
    const float* from = rows_.in_plan_order[t].data();
    float* to = rows_.in_model_order.tensors()[t].data();
    for (size_t k = 0; k < places.size(); ++k) to[k] = from[places[k]];
  }
  return rows_.in_model_order.const_tensors();
}

MutableRows StepRows::FitGradients(const StepInput& input) {
  Fit(input, gradients_);
  return gradients_.in_model_order.tensors();
}

void StepRows::CompletePush(const StepInput& input) {
  for (size_t t = 0; t < tables_.size(); ++t) {
    const std::span<const uint32_t> places = input.FindPlaces(t);
    const float* from = gradients_.in_model_order.tensors()[t].data();
    float* to = gradients_.in_plan_order[t].data();
    for (size_t k = 0; k < places.size(); ++k) to[places[k]] = from[k];
  }
}

std::vector<absl::Span<float>> StepRows::Fit(const StepInput& input,
                                             Buffers& buffers) const {
  std::vector<size_t> sizes;
  for (size_t t = 0; t < tables_.size(); ++t) {
    sizes.push_back(input.keys.parts[t].keys.size() * tables_[t].dim);
  }
  buffers.in_model_order.Resize(sizes);
  buffers.in_plan_order.resize(tables_.size());
  const Tensors tensors = buffers.in_model_order.tensors();
  std::vector<absl::Span<float>> planned(tensors.begin(), tensors.end());
  for (size_t t = 0; t < tables_.size(); ++t) {
    if (input.FindPlaces(t).empty()) continue;
    PARAMO_CHECK(tables_[t].dim == 1);
    buffers.in_plan_order[t].resize(sizes[t]);
    planned[t] = absl::MakeSpan(buffers.in_plan_order[t]);
  }
  return planned;
}

}  // namespace paramo
