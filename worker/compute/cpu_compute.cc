#include <cblas.h>

#include <algorithm>
#include <cmath>
#include <vector>

#include "common/base/resources.h"
#include "common/model/compute.h"

namespace paramo {
namespace {

CBLAS_TRANSPOSE Flag(Transpose transpose) {
  return transpose == Transpose::kYes ? CblasTrans : CblasNoTrans;
}

// Returns the rows or columns of a product that one thread computes, given the
// multiplications for each. OpenBLAS copies the shared matrix for every piece,
// so a piece has at least 128. It also has about 100 us of work.
size_t PieceLength(size_t multiplications) {
  constexpr size_t kLengthMin = 128;
  constexpr size_t kMultiplicationsMin = size_t{1} << 22;
  return kLengthMin *
         (1 + kMultiplicationsMin / (kLengthMin * multiplications + 1));
}

class CpuCompute final : public Compute {
 public:
  explicit CpuCompute(const Threads& threads) : threads_(threads) {}

  void Gemm(Transpose transpose_a, Transpose transpose_b, size_t m, size_t n,
            size_t k, const float* a, const float* b, float* c) override {
    Multiply(transpose_a, transpose_b, m, n, k, a, b, /*keep=*/0, c);
  }

  void AddOuterProducts(size_t m, size_t n, size_t k, const float* a,
                        const float* b, float* c) override {
    Multiply(Transpose::kYes, Transpose::kNo, m, n, k, a, b, /*keep=*/1, c);
  }

  void AddBias(size_t m, size_t n, const float* bias, float* x) override {
    for (size_t i = 0; i < m; ++i, x += n) {
      for (size_t j = 0; j < n; ++j) x[j] += bias[j];
    }
  }

  void SumRows(size_t m, size_t n, const float* x, float* out) override {
    std::fill(out, out + n, 0.0f);
    for (size_t i = 0; i < m; ++i, x += n) {
      for (size_t j = 0; j < n; ++j) out[j] += x[j];
    }
  }

  void Relu(size_t count, float* x) override {
    for (size_t i = 0; i < count; ++i) x[i] = x[i] < 0.0f ? 0.0f : x[i];
  }

  void ReluGradient(size_t count, const float* y, float* gradient) override {
    for (size_t i = 0; i < count; ++i) {
      gradient[i] = y[i] == 0.0f ? 0.0f : gradient[i];
    }
  }

  // Subtracting the row's maximum keeps exp() from overflowing; the result is
  // the same.
  double SoftmaxCrossEntropy(size_t m, size_t n, const float* logits,
                             const int32_t* labels, float* gradient) override {
    const float scale = 1.0f / static_cast<float>(m);
    double loss = 0;
    for (size_t i = 0; i < m; ++i, logits += n, gradient += n) {
      const float max = *std::max_element(logits, logits + n);
      const float of_label = logits[labels[i]] - max;
      float sum = 0;
      for (size_t j = 0; j < n; ++j) {
        gradient[j] = std::exp(logits[j] - max);
        sum += gradient[j];
      }
      loss += std::log(sum) - of_label;
      for (size_t j = 0; j < n; ++j) gradient[j] *= scale / sum;
      gradient[labels[i]] -= scale;
    }
    return loss / static_cast<double>(m);
  }

  void ArgMax(size_t m, size_t n, const float* x, int32_t* out) override {
    for (size_t i = 0; i < m; ++i, x += n) {
      out[i] = static_cast<int32_t>(std::max_element(x, x + n) - x);
    }
  }

 private:
  // c = op(a) * op(b) + keep * c, in pieces along the longer side of c.
  void Multiply(Transpose transpose_a, Transpose transpose_b, size_t m,
                size_t n, size_t k, const float* a, const float* b, float keep,
                float* c) const {
    const bool flips_a = transpose_a == Transpose::kYes;
    const bool flips_b = transpose_b == Transpose::kYes;
    const auto block = [&](size_t row, size_t rows, size_t column,
                           size_t columns) {
      cblas_sgemm(CblasRowMajor, Flag(transpose_a), Flag(transpose_b), rows,
                  columns, k, 1.0f, a + row * (flips_a ? 1 : k),
                  flips_a ? m : k, b + column * (flips_b ? k : 1),
                  flips_b ? k : n, keep, c + row * n + column, n);
    };
    const size_t length = PieceLength(std::min(m, n) * k);
    threads_.ForRanges(std::max(m, n), length, [&](size_t begin, size_t end) {
      if (m >= n) return block(begin, end - begin, 0, n);
      block(0, m, begin, end - begin);
    });
  }

  const Threads threads_;
};

}  // namespace

std::unique_ptr<Compute> MakeCpuCompute(const Threads& threads) {
  openblas_set_num_threads(1);
  // OpenBLAS maps its buffer at the first large product and retries forever if
  // that fails. Map it before the model uses up a memory limit. Each further
  // thread would map another buffer, so only one is used under such a limit.
  auto compute = std::make_unique<CpuCompute>(
      AddressSpaceLimit() == kUnlimited ? threads : Threads());
  constexpr size_t kSide = 128;
  const std::vector<float> zeros(kSide * kSide);
  std::vector<float> product(zeros.size());
  compute->Gemm(Transpose::kNo, Transpose::kNo, kSide, kSide, kSide,
                zeros.data(), zeros.data(), product.data());
  return compute;
}

}  // namespace paramo
