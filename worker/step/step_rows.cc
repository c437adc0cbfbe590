#include "worker/step/step_rows.h"

#include <algorithm>
#include <cstdint>
#include <span>

#include "common/mem/prefetch.h"

namespace paramo {
namespace {

// Calls `copy(in_model, in_plan, floats)` with the two offsets of each row.
template <typename Copy>
void ForEachPlannedRow(std::span<const uint32_t> places, size_t dim,
                       const float* planned, const Threads& threads,
                       Copy copy) {
  constexpr size_t kRowsAhead = 16;
  constexpr size_t kPieceFloats = size_t{1} << 16;  // about 50 us
  if (places.empty()) return;
  const auto copy_range = [&](size_t begin, size_t end) {
    if (dim == 1) {  // a constant size saves a call of memcpy
      for (size_t k = begin; k < end; ++k) copy(k, places[k], 1);
    } else {
      for (size_t k = begin; k < end; ++k) {
        const size_t ahead = places[std::min(k + kRowsAhead, end - 1)];
        Prefetch(planned + ahead * dim, dim * sizeof(float));
        copy(k * dim, places[k] * dim, dim);
      }
    }
  };
  threads.ForRanges(places.size(), 1 + kPieceFloats / dim, copy_range);
}

}  // namespace

StepRows::StepRows(const std::vector<SparseTable>& tables,
                   const Threads& threads, DeviceGroup* devices)
    : tables_(tables),
      threads_(threads),
      rows_{TensorBuffer(devices), {}},
      gradients_{TensorBuffer(devices), {}} {}

std::vector<std::span<float>> StepRows::FitPull(const StepInput& input) {
  return Fit(input, rows_);
}

std::vector<std::span<float>> StepRows::FitPush(const StepInput& input) {
  return Fit(input, gradients_);
}

ConstRows StepRows::TakePulled(const StepInput& input) {
  for (size_t t = 0; t < tables_.size(); ++t) {
    const float* from = rows_.in_plan_order[t].data();
    float* to = rows_.in_model_order.tensors()[t].data();
    ForEachPlannedRow(input.FindPlaces(t), tables_[t].dim, from, threads_,
                      [=](size_t in_model, size_t in_plan, size_t floats) {
                        std::copy_n(from + in_plan, floats, to + in_model);
                      });
  }
  return rows_.in_model_order.const_tensors();
}

MutableRows StepRows::FitGradients(const StepInput& input) {
  Fit(input, gradients_);
  return gradients_.in_model_order.tensors();
}

void StepRows::CompletePush(const StepInput& input) {
  for (size_t t = 0; t < tables_.size(); ++t) {
    const float* from = gradients_.in_model_order.tensors()[t].data();
    float* to = gradients_.in_plan_order[t].data();
    ForEachPlannedRow(input.FindPlaces(t), tables_[t].dim, to, threads_,
                      [=](size_t in_model, size_t in_plan, size_t floats) {
                        std::copy_n(from + in_model, floats, to + in_plan);
                      });
  }
}

std::vector<std::span<float>> StepRows::Fit(const StepInput& input,
                                            Buffers& buffers) const {
  std::vector<size_t> sizes;
  sizes.reserve(tables_.size());
  for (size_t t = 0; t < tables_.size(); ++t) {
    sizes.push_back(input.keys.parts[t].keys.size() * tables_[t].dim);
  }
  buffers.in_model_order.Resize(sizes);
  buffers.in_plan_order.resize(tables_.size());
  const Tensors tensors = buffers.in_model_order.tensors();
  std::vector<std::span<float>> planned(tensors.begin(), tensors.end());
  for (size_t t = 0; t < tables_.size(); ++t) {
    if (input.FindPlaces(t).empty()) continue;
    buffers.in_plan_order[t].resize(sizes[t]);
    planned[t] = std::span(buffers.in_plan_order[t]);
  }
  return planned;
}

}  // namespace paramo
