#include "client/collective/power_sgd.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <numeric>

#include "absl/strings/str_cat.h"
#include "client/core/compression/error_feedback.h"
#include "common/base/random.h"
#include "paramo/group.h"

namespace paramo::collective {
namespace {

// Independent partial sums vectorize, and give the same bits on every machine.
template <typename Total>
Total DotProduct(const float* a, const float* b, size_t count) {
  std::array<Total, 32> sums = {};
  for (size_t at = 0; at < count; at += sums.size()) {
    const size_t width = std::min(sums.size(), count - at);
    for (size_t i = 0; i < width; ++i) sums[i] += Total{a[at + i]} * b[at + i];
  }
  return std::accumulate(sums.begin(), sums.end(), Total{0});
}

double NormOf(const float* values, size_t count) {
  return std::sqrt(DotProduct<double>(values, values, count));
}

void AddMultiple(float factor, const float* from, size_t count, float* to) {
  for (size_t i = 0; i < count; ++i) to[i] += factor * from[i];
}

// Gram-Schmidt; the second pass removes the first one's rounding errors. A
// vector that depends on the earlier ones becomes zero.
void Orthonormalize(float* vectors, size_t count, size_t length) {
  for (size_t v = 0; v < count; ++v) {
    float* vector = vectors + v * length;
    const double noise = 1e-6 * NormOf(vector, length);
    for (size_t turn = 0; turn < 2 * v; ++turn) {
      const float* earlier = vectors + turn % v * length;
      AddMultiple(-DotProduct<float>(vector, earlier, length), earlier, length,
                  vector);
    }
    const double norm = NormOf(vector, length);
    const double scale = norm > noise ? 1 / norm : 0;
    for (size_t i = 0; i < length; ++i) vector[i] *= scale;
  }
}

// Pseudo-random in [-1, 1].
float Noise(size_t index) {
  return static_cast<int32_t>(Mix64(index)) * 0x1p-31F;
}

bool HasOnlyFinite(std::span<const float> values) {
  return std::isfinite(NormOf(values.data(), values.size()));
}

}  // namespace

PowerSgd::PowerSgd(size_t rank, const std::vector<Shape>& shapes)
    : rank_(rank) {
  for (const Shape& shape : shapes) {
    const size_t size = std::accumulate(shape.begin(), shape.end(), size_t{1},
                                        std::multiplies());
    if (size == 0) continue;
    const size_t rows = shape.empty() ? 1 : shape[0];
    const size_t columns = size / rows;
    const bool exact = (rows + columns) * rank >= size;
    matrices_.push_back(
        {rows, columns, exact, elements_, p_.size(), q_.size()});
    elements_ += size;
    p_.resize(p_.size() + (exact ? size : rank * rows));
    q_.resize(q_.size() + (exact ? 0 : rank * columns));
  }
  state_.resize(elements_ + q_.size());
  for (size_t i = elements_; i < state_.size(); ++i) {
    state_[i] = Noise(i);
  }
}

std::span<float> PowerSgd::StateAt(uint64_t step) {
  completed_in_.reset();
  if (staged_step_ && step != *staged_step_) {
    state_.swap(staged_);
    staged_step_.reset();
  }
  return state_;
}

Status PowerSgd::Sum(Collective& group, std::span<float> gradients,
                     uint64_t step) {
  if (gradients.size() != elements_) {
    return client::InvalidCompression(
        absl::StrCat("the gradients have ", gradients.size(),
                     " elements; their shapes have ", elements_));
  }
  std::optional<uint64_t> generation;
  if (const auto* whole = dynamic_cast<const Group*>(&group)) {
    generation = whole->generation();
  }
  // Nothing has failed since the last call, so this is a new step even if the
  // caller's count repeats.
  if (generation && generation == completed_in_) StateAt(*staged_step_ + 1);
  const std::span<const float> state = StateAt(step);
  staged_.assign(state.begin(), state.end());
  staged_step_.reset();
  for (const Matrix& matrix : matrices_)
    ComputeP(matrix, &gradients[matrix.at]);
  Status status = group.AllReduce(p_, p_, ReduceOp::kSum);
  if (!status.ok()) return status;
  for (const Matrix& matrix : matrices_) ComputeQ(matrix);
  // From here on, a peer may complete the step even if this rank fails. A
  // non-finite gradient reaches the result but not the state.
  if (HasOnlyFinite(p_) && HasOnlyFinite(q_)) staged_step_ = step;
  status = group.AllReduce(q_, q_, ReduceOp::kSum);
  if (!status.ok()) return status;
  if (!HasOnlyFinite(q_)) staged_step_.reset();
  if (staged_step_ == step) completed_in_ = generation;
  for (const Matrix& matrix : matrices_)
    Reconstruct(matrix, &gradients[matrix.at]);
  return {};
}

// Leaves M in staged_.
void PowerSgd::ComputeP(const Matrix& matrix, const float* gradient) {
  const auto [rows, columns, exact, at, p_at, q_at] = matrix;
  if (exact) {
    std::copy_n(gradient, rows * columns, &p_[p_at]);
    return;
  }
  const float* q = &staged_[elements_ + q_at];
  for (size_t i = 0; i < rows; ++i) {
    float* row = &staged_[at + i * columns];
    AddMultiple(1, gradient + i * columns, columns, row);
    for (size_t r = 0; r < rank_; ++r) {
      p_[p_at + r * rows + i] =
          DotProduct<float>(row, q + r * columns, columns);
    }
  }
}

// Turns M in staged_ into the residual.
void PowerSgd::ComputeQ(const Matrix& matrix) {
  const auto [rows, columns, exact, at, p_at, q_at] = matrix;
  if (exact) return;
  float* p = &p_[p_at];
  float* q = &q_[q_at];
  float* m = &staged_[at];
  Orthonormalize(p, rank_, rows);
  std::fill_n(q, rank_ * columns, 0.0F);
  for (size_t i = 0; i < rows; ++i) {
    for (size_t r = 0; r < rank_; ++r) {
      AddMultiple(p[r * rows + i], m + i * columns, columns, q + r * columns);
    }
  }
  for (size_t i = 0; i < rows; ++i) {
    for (size_t r = 0; r < rank_; ++r) {
      AddMultiple(-p[r * rows + i], q + r * columns, columns, m + i * columns);
    }
  }
}

// Also stages Q for the next step.
void PowerSgd::Reconstruct(const Matrix& matrix, float* result) {
  const auto [rows, columns, exact, at, p_at, q_at] = matrix;
  if (exact) {
    std::copy_n(&p_[p_at], rows * columns, result);
    return;
  }
  const float* q = &q_[q_at];
  for (size_t i = 0; i < rows; ++i, result += columns) {
    std::fill_n(result, columns, 0.0F);
    for (size_t r = 0; r < rank_; ++r) {
      AddMultiple(p_[p_at + r * rows + i], q + r * columns, columns, result);
    }
  }
  // Normalizing keeps M Q in range. The small fixed offset keeps Q from
  // becoming zero, or blind to columns that have had no gradient so far.
  for (size_t r = 0; r < rank_; ++r, q += columns) {
    const double norm = NormOf(q, columns);
    const size_t first = elements_ + q_at + r * columns;
    for (size_t i = 0; i < columns; ++i) {
      staged_[first + i] =
          (norm > 0 ? q[i] / norm : 0) + 1e-4 * Noise(first + i);
    }
  }
}

}  // namespace paramo::collective
