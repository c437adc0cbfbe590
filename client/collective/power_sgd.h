// PowerSGD (Vogels, Karimireddy, Jaggi 2019): one warm-started power iteration
// per step. For each matrix, with M this rank's gradient plus its residual:
//
//   P = orthonormalize(sum of M Q)      first all-reduce
//   Q = sum of M^T P                    second all-reduce
//   result = P Q^T, residual = M - P P^T M
//
// The residual uses this rank's own projection rather than a share of the
// result. The sum over ranks is the same, but no residual grows to cancel
// another, so little is lost with a rank. Ranks need not start with the same Q.
#pragma once

#include <optional>
#include <span>
#include <vector>

#include "paramo/compression.h"

namespace paramo::collective {

// Threads: one at a time.
class PowerSgd final : public CompressedAllReduce {
 public:
  PowerSgd(size_t rank, const std::vector<Shape>& shapes);

  Status Sum(Collective& group, std::span<float> gradients,
             uint64_t step) override;
  std::span<float> StateAt(uint64_t step) override;

 private:
  // Factors are stored transposed: P as [rank, rows], Q as [rank, columns].
  struct Matrix {
    size_t rows;
    size_t columns;
    bool exact;   // sent whole, in the place of P
    size_t at;    // offset in the gradients and in the state
    size_t p_at;  // offset in p_
    size_t q_at;  // offset in q_, and in the state after the residuals
  };

  void ComputeP(const Matrix& matrix, const float* gradient);
  void ComputeQ(const Matrix& matrix);
  void Reconstruct(const Matrix& matrix, float* result);

  const size_t rank_;
  std::vector<Matrix> matrices_;
  size_t elements_ = 0;
  std::vector<float> p_;
  std::vector<float> q_;
  std::vector<float> state_;
  std::vector<float> staged_;  // the state after staged_step_
  std::optional<uint64_t> staged_step_;
  // The generation in which that step succeeded. A redo needs another one.
  std::optional<uint64_t> completed_in_;
};

}  // namespace paramo::collective
