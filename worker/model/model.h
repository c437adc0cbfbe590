// What a trainable model offers: its tensors, and loss and gradients on them.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "absl/types/span.h"
#include "common/model/compute.h"
#include "common/model/gradient_listener.h"
#include "common/model/tensors.h"
#include "worker/data/dataset.h"

namespace paramo {

// Parameters are the caller's: a model owns only scratch memory.
// Threads: one at a time.
class Model {
 public:
  virtual ~Model() = default;

  virtual const std::vector<TensorInfo>& tensors() const = 0;

  // Lets a model start copying `batch` to its device. The batch must not change
  // before the next call of Gradients or Prefetch.
  virtual void Prefetch(const Batch&) {}

  // Mean loss over the batch, and its gradient for every tensor.
  // Shapes: parameters[i] and gradients[i] as tensors()[i]; gradients are
  //         overwritten.
  virtual double Gradients(ConstTensors parameters, const Batch& batch,
                           Tensors gradients) = 0;

  // The most likely class of each of `count` examples.
  // Shapes: features [count, features]; labels [count].
  virtual void Predict(ConstTensors parameters, size_t count,
                       const float* features, int32_t* labels) = 0;

  // A model may ignore the listener; all gradients are final on return.
  virtual void SetGradientListener(GradientListener) {}
};

// A multi-layer perceptron: layers[0] inputs, ReLU on the hidden layers,
// layers.back() classes, softmax cross-entropy. Two layers make softmax
// regression. Borrows `compute`.
std::unique_ptr<Model> MakeMlp(std::vector<size_t> layers, Compute& compute);

}  // namespace paramo
