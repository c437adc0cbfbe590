#include "common/model/dense_layers.h"

#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"

namespace paramo {

size_t TensorInfo::elements() const {
  size_t count = 1;
  for (uint64_t size : shape) count *= size;
  return count;
}

std::vector<TensorInfo> LayerTensors(const std::vector<size_t>& widths) {
  std::vector<TensorInfo> tensors;
  for (size_t i = 0; i + 1 < widths.size(); ++i) {
    const size_t in = widths[i];
    const size_t out = widths[i + 1];
    TensorInfo weights{absl::StrCat("w", i),
                       {in, out},
                       TensorInfo::Init::kXavier,
                       static_cast<uint32_t>(in),
                       static_cast<uint32_t>(out)};
    TensorInfo bias{absl::StrCat("b", i), {out}};
    tensors.push_back(std::move(weights));
    tensors.push_back(std::move(bias));
  }
  return tensors;
}

DenseLayers::DenseLayers(std::vector<size_t> widths, Compute& compute)
    : widths_(std::move(widths)), compute_(compute) {
  PARAMO_CHECK(widths_.size() >= 2);
  activations_.resize(widths_.size() - 1);
}

float* DenseLayers::Forward(ConstTensors parameters, size_t m,
                            const float* input) {
  PARAMO_CHECK(parameters.size() == 2 * activations_.size());
  examples_ = m;
  input_ = input;
  for (size_t i = 0; i < activations_.size(); ++i) {
    const size_t out = widths_[i + 1];
    std::vector<float>& z = activations_[i];
    z.resize(m * out);
    compute_.Gemm(Transpose::kNo, Transpose::kNo, m, out, widths_[i], input,
                  parameters[2 * i].data(), z.data());
    compute_.AddBias(m, out, parameters[2 * i + 1].data(), z.data());
    if (i + 1 < activations_.size()) compute_.Relu(z.size(), z.data());
    input = z.data();
  }
  return activations_.back().data();
}

void DenseLayers::Backward(ConstTensors parameters, Tensors gradients,
                           float* input_gradient,
                           const GradientListener& listener) {
  PARAMO_CHECK(gradients.size() == parameters.size());
  const size_t m = examples_;
  const float* delta = activations_.back().data();
  for (size_t i = activations_.size(); i-- > 0;) {
    const float* input = i == 0 ? input_ : activations_[i - 1].data();
    const size_t in = widths_[i];
    const size_t out = widths_[i + 1];
    compute_.Gemm(Transpose::kYes, Transpose::kNo, in, out, m, input, delta,
                  gradients[2 * i].data());
    compute_.SumRows(m, out, delta, gradients[2 * i + 1].data());
    if (listener) {
      listener(2 * i + 1);
      listener(2 * i);
    }
    if (i > 0) deltas_[i % 2].resize(m * in);
    float* previous = i > 0 ? deltas_[i % 2].data() : input_gradient;
    if (previous == nullptr) break;
    compute_.Gemm(Transpose::kNo, Transpose::kYes, m, in, out, delta,
                  parameters[2 * i].data(), previous);
    if (i > 0) compute_.ReluGradient(m * in, input, previous);
    delta = previous;
  }
}

}  // namespace paramo
