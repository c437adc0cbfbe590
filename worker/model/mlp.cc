// Dense layers followed by softmax cross-entropy.
#include <utility>

#include "common/model/dense_layers.h"
#include "worker/model/model.h"

namespace paramo {
namespace {

class Mlp final : public Model {
 public:
  Mlp(const std::vector<size_t>& layers, Compute& compute)
      : layers_(layers, compute),
        compute_(compute),
        classes_(layers.back()),
        tensors_(LayerTensors(layers)) {}

  const std::vector<TensorInfo>& tensors() const override { return tensors_; }

  double Gradients(ConstTensors parameters, const Batch& batch,
                   Tensors gradients) override {
    float* logits =
        layers_.Forward(parameters, batch.size, batch.features.data());
    const double loss = compute_.SoftmaxCrossEntropy(
        batch.size, classes_, logits, batch.labels.data(), logits);
    layers_.Backward(parameters, gradients, /*input_gradient=*/nullptr,
                     listener_);
    return loss;
  }

  void Predict(ConstTensors parameters, size_t count, const float* features,
               int32_t* labels) override {
    compute_.ArgMax(count, classes_,
                    layers_.Forward(parameters, count, features), labels);
  }

  void SetGradientListener(GradientListener listener) override {
    listener_ = std::move(listener);
  }

 private:
  DenseLayers layers_;
  Compute& compute_;
  const size_t classes_;
  const std::vector<TensorInfo> tensors_;
  GradientListener listener_;
};

}  // namespace

std::unique_ptr<Model> MakeMlp(std::vector<size_t> layers, Compute& compute) {
  return std::make_unique<Mlp>(layers, compute);
}

}  // namespace paramo
