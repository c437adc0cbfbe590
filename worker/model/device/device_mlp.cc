#include <algorithm>
#include <span>
#include <utility>

#include "common/base/slice.h"
#include "common/model/dense_layers.h"
#include "worker/model/device/device_layers.h"
#include "worker/model/device/device_models.h"

namespace paramo {
namespace {

class DeviceMlp final : public Model {
 public:
  DeviceMlp(const std::vector<size_t>& widths, DeviceGroup& devices)
      : widths_(widths), tensors_(LayerTensors(widths)), devices_(devices) {}

  const std::vector<TensorInfo>& tensors() const override { return tensors_; }

  void Prefetch(const Batch& batch) override {
    ticket_ = devices_.Reset();
    prefetched_ = &batch;
    inputs_.clear();
    for (size_t d = 0; d < devices_.size(); ++d) {
      const size_t begin = devices_.SliceBegin(batch.size, d);
      const size_t m = devices_.SliceBegin(batch.size, d + 1) - begin;
      Device& device = devices_.device(d);
      inputs_.push_back(
          {device.Upload(std::span(batch.features)
                             .subspan(begin * widths_[0], m * widths_[0])),
           device.Upload(SliceUpTo(batch.labels, begin, m))});
    }
  }

  double Gradients(ConstTensors parameters, const Batch& batch,
                   Tensors gradients) override {
    if (prefetched_ != &batch || !devices_.Redeem(ticket_)) Prefetch(batch);
    prefetched_ = nullptr;
    return devices_.Gradients(
        batch.size, gradients, listener_,
        [&](const DeviceSlice& slice) { return Compute(slice, parameters); });
  }

  void Predict(ConstTensors parameters, size_t count, const float* features,
               int32_t* labels) override {
    std::fill_n(labels, count, 0);
    devices_.Reset();
    Device& device = devices_.device(0);
    const DeviceFloats logits = DeviceLayers(widths_).Forward(
        device, devices_.Upload(device, parameters), count,
        device.Upload(std::span(features, count * widths_[0])));
    const auto best = device.Allocate<int32_t>(count);
    device.Launch(count, kernel::ArgMax{widths_.back(), logits, best});
    device.CopyToHost(best, std::span(labels, count));
  }

  void SetGradientListener(GradientListener listener) override {
    listener_ = std::move(listener);
  }

 private:
  struct Input {
    DeviceFloats features;
    DevicePtr<int32_t> labels;
  };

  DeviceLosses Compute(const DeviceSlice& slice,
                       ConstTensors parameters) const {
    const Input& input = inputs_[slice.index];
    const size_t m = slice.size();
    DeviceLayers layers(widths_);
    const DeviceFloats logits =
        layers.Forward(slice.device, devices_.Upload(slice.device, parameters),
                       m, input.features);
    const DeviceFloats losses = slice.device.Allocate(m);
    slice.device.Launch(m, kernel::SoftmaxLoss{widths_.back(), slice.scale,
                                               input.labels, logits, losses});
    layers.Backward(slice, /*first_tensor=*/0, logits, /*input_gradient=*/{});
    return {losses, m};
  }

  const std::vector<size_t> widths_;
  const std::vector<TensorInfo> tensors_;
  DeviceGroup& devices_;
  GradientListener listener_;
  const Batch* prefetched_ = nullptr;
  uint32_t ticket_ = 0;
  std::vector<Input> inputs_;  // by device
};

}  // namespace

std::unique_ptr<Model> MakeDeviceMlp(const std::vector<size_t>& layers,
                                     DeviceGroup& devices) {
  return std::make_unique<DeviceMlp>(layers, devices);
}

}  // namespace paramo
