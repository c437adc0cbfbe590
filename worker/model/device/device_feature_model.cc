// Each device gets its own examples and all rows of the step. The gradients of
// all devices thus have the same rows, and can be summed element by element.
#include <algorithm>
#include <span>
#include <utility>

#include "common/base/slice.h"
#include "common/model/strided_rows.h"
#include "worker/model/device/device_layers.h"
#include "worker/model/device/device_models.h"
#include "worker/model/device/key_index.h"

namespace paramo {
namespace {

// Uploads [begin, end) of `values`. Returns null if the batch omits the array.
template <typename T>
DevicePtr<T> UploadRange(Device& device, std::span<const T> values,
                         size_t begin, size_t end) {
  if (values.empty()) return {};
  return device.Upload(SliceUpTo(values, begin, end - begin));
}

class DeviceFeatureModel final : public FeatureModel {
 public:
  DeviceFeatureModel(const FeatureModelOptions& options, DeviceGroup& devices)
      : dim_(options.dim),
        fields_(options.fields),
        widths_(options.Layers()),
        tables_(options.Tables()),
        devices_(devices) {}

  const std::vector<SparseTable>& tables() const override { return tables_; }

  double Gradients(const FeatureBatch& batch, const SparseStep& step,
                   ConstRows rows, MutableRows gradients) override {
    devices_.Reset();
    return devices_.Gradients(
        batch.size(), gradients,
        [this](size_t table) {
          if (listener_ && tables_[table].dense) listener_(table);
        },
        [&](const DeviceSlice& slice) {
          return Backward(
              slice, batch,
              Forward(slice.device, batch, step, slice.begin, slice.end, rows),
              rows);
        });
  }

  void Scores(const FeatureBatch& batch, const SparseStep& step, ConstRows rows,
              std::span<float> scores) override {
    std::fill(scores.begin(), scores.end(), 0.0f);
    devices_.Reset();
    Device& device = devices_.device(0);
    const Pass pass = Forward(device, batch, step, 0, batch.size(), rows);
    device.CopyToHost(pass.scores, scores);
  }

  void SetGradientListener(GradientListener listener) override {
    listener_ = std::move(listener);
  }

 private:
  // What Forward leaves for Backward.
  struct Pass {
    KeyIndex keys;
    kernel::Features features;
    DeviceLayers layers;
    DeviceFloats sums, scores;
  };

  kernel::Features UploadFeatures(Device& device, const FeatureBatch& batch,
                                  size_t begin, size_t end) const {
    const size_t first = batch.offsets[begin];
    const size_t last = batch.offsets[end];
    std::vector<uint64_t> offsets(&batch.offsets[begin],
                                  &batch.offsets[end] + 1);
    for (uint64_t& offset : offsets) offset -= first;
    kernel::Features features;
    features.dim = dim_;
    features.field_count = fields_;
    features.offsets = device.Upload<uint64_t>(offsets);
    features.values = UploadRange(device, batch.values, first, last);
    if (dim_ > 0) {
      features.fields = UploadRange(device, batch.fields, first, last);
    }
    return features;
  }

  // Scores the examples [begin, end).
  Pass Forward(Device& device, const FeatureBatch& batch,
               const SparseStep& step, size_t begin, size_t end,
               ConstRows rows) const {
    const size_t m = end - begin;
    const auto places = std::span(step.terms.data() + batch.offsets[begin],
                                  step.terms.data() + batch.offsets[end]);
    Pass pass{.keys = KeyIndex(device, places),
              .features = UploadFeatures(device, batch, begin, end),
              .layers = DeviceLayers(widths_),
              .sums = device.Allocate(m * dim_),
              .scores = device.Allocate(m)};
    kernel::Features& features = pass.features;
    const KeyRowLayout layout(rows, dim_);
    const std::vector<DeviceFloats> tables =
        devices_.Upload(device, SliceUpTo(rows, 0, kFirstLayerTable));
    const auto gather = [&](RowStride from, size_t dim) {
      return pass.keys.Gather(tables[from.table] + from.first, from.stride,
                              dim);
    };
    features.weights = gather(layout.weights, 1);
    const DeviceFloats pairs = device.Allocate(m * dim_);
    DeviceFloats deep;
    if (dim_ > 0) {
      features.embeddings = gather(layout.embeddings, dim_);
      const DeviceFloats pooled = device.Allocate(m * widths_[0]);
      device.Launch(m * dim_, kernel::Pool{features, pooled, pass.sums, pairs});
      // The layers are uploaded while the kernels above run.
      deep = pass.layers.Forward(
          device, devices_.Upload(device, rows.subspan(kFirstLayerTable)), m,
          pooled);
    }
    const DeviceFloats bias = tables[kBiasTable];
    device.Launch(
        m, kernel::FeatureScores{features, bias, pairs, deep, pass.scores});
    return pass;
  }

  DeviceLosses Backward(const DeviceSlice& slice, const FeatureBatch& batch,
                        Pass pass, ConstRows rows) const {
    Device& device = slice.device;
    const auto upload = [&](auto by_example) {
      return UploadRange(device, by_example, slice.begin, slice.end);
    };
    const size_t m = slice.size();
    const DeviceFloats slopes = pass.scores;
    const DeviceFloats losses = device.Allocate(m);
    device.Launch(
        m, kernel::ScoreLoss{slice.scale, upload(batch.labels), slopes, losses,
                             upload(batch.targets), upload(batch.weights)});
    const DeviceFloats pooled_gradient = device.Allocate(m * widths_[0]);
    if (dim_ > 0) {
      pass.layers.Backward(slice, kFirstLayerTable, slopes, pooled_gradient);
      slice.done(kFirstLayerTable);
    }
    device.SumRows(m, 1, slopes, slice.gradients[kBiasTable]);

    // A slice need not use all rows of the step.
    const KeyRowLayout layout(rows, dim_);
    const auto clear = [&](size_t table) {
      device.Launch(rows[table].size(), kernel::Zero{slice.gradients[table]});
    };
    const auto sum_by_key = [&](DeviceFloats terms, size_t dim, RowStride to) {
      pass.keys.SumByKey(terms, dim, slice.gradients[to.table] + to.first,
                         to.stride);
    };
    clear(kWeightTable);
    if (dim_ > 0) {
      device.Launch(m * dim_,
                    kernel::EmbeddingGradients{pass.features, slopes, pass.sums,
                                               pooled_gradient});
      clear(kEmbeddingTable);
      sum_by_key(pass.features.embeddings, dim_, layout.embeddings);
    }
    device.Launch(m, kernel::WeightGradients{pass.features, slopes});
    sum_by_key(pass.features.weights, 1, layout.weights);
    return {losses, m};
  }

  const size_t dim_;
  const size_t fields_;
  const std::vector<size_t> widths_;
  const std::vector<SparseTable> tables_;
  DeviceGroup& devices_;
  GradientListener listener_;
};

}  // namespace

std::unique_ptr<FeatureModel> MakeDeviceFeatureModel(
    const FeatureModelOptions& options, DeviceGroup& devices) {
  return std::make_unique<DeviceFeatureModel>(options, devices);
}

}  // namespace paramo
