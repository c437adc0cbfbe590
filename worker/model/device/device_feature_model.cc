// Every device indexes the keys of the whole batch, so that the gradients of
// all slices have the same rows and can be summed element by element.
#include <algorithm>
#include <utility>

#include "worker/model/device/device_layers.h"
#include "worker/model/device/device_models.h"
#include "worker/model/device/key_index.h"

namespace paramo {
namespace {

class DeviceFeatureModel final : public FeatureModel {
 public:
  DeviceFeatureModel(const FeatureModelOptions& options, DeviceGroup& devices)
      : dim_(options.dim),
        fields_(options.fields),
        widths_(options.Layers()),
        tables_(options.Tables()),
        devices_(devices) {}

  const std::vector<SparseTable>& tables() const override { return tables_; }

  // step.terms holds the ticket of the uploads.
  void Prepare(const FeatureBatch& batch, SparseStep& step) override {
    step.terms.assign(1, IndexKeys(batch));
    step.parts.resize(tables_.size());
    inputs_[0].keys.FetchDistinct(step.parts[kWeightTable].keys);
    CompleteKeys(tables_, step);
    UploadExamples(batch);  // overlaps with the caller's pull
  }

  double Gradients(const FeatureBatch& batch, const SparseStep& step,
                   ConstRows rows, MutableRows gradients) override {
    Restore(batch, step);
    return devices_.Gradients(
        batch.size(), gradients,
        [this](size_t table) {
          if (listener_ && tables_[table].dense) listener_(table);
        },
        [&](const DeviceSlice& slice) {
          Backward(slice,
                   Forward(slice.index, batch, slice.begin, slice.end, rows),
                   step.parts[kWeightTable].keys.size());
        });
  }

  void Scores(const FeatureBatch& batch, const SparseStep& step, ConstRows rows,
              absl::Span<float> scores) override {
    std::fill(scores.begin(), scores.end(), 0.0f);
    Restore(batch, step);
    const Pass pass = Forward(0, batch, 0, batch.size(), rows);
    devices_.device(0).CopyToHost(pass.scores, scores);
  }

  void SetGradientListener(GradientListener listener) override {
    listener_ = std::move(listener);
  }

 private:
  // The batch on one device.
  struct Input {
    KeyIndex keys;
    kernel::Features features = {};
    DevicePtr<int32_t> labels = {};
    DeviceFloats targets = {};
    DeviceFloats weights = {};
  };

  // What Forward leaves for Backward.
  struct Pass {
    KeyIndex::Range range;
    kernel::Features features;
    DeviceLayers layers;
    DeviceFloats sums, scores;
  };

  uint32_t IndexKeys(const FeatureBatch& batch) {
    const uint32_t ticket = devices_.Reset();
    inputs_.clear();
    for (size_t d = 0; d < devices_.size(); ++d) {
      inputs_.push_back({KeyIndex(devices_.device(d), batch.keys)});
    }
    return ticket;
  }

  void UploadExamples(const FeatureBatch& batch) {
    for (size_t d = 0; d < devices_.size(); ++d) {
      Device& device = devices_.device(d);
      kernel::Features& features = inputs_[d].features;
      features.dim = dim_;
      features.field_count = fields_;
      features.offsets = device.Upload(batch.offsets);
      features.fields = device.Upload(batch.fields);
      features.values = device.Upload(batch.values);
      inputs_[d].labels = device.Upload(batch.labels);
      inputs_[d].targets = device.Upload(batch.targets);
      inputs_[d].weights = device.Upload(batch.weights);
    }
  }

  // An evaluation may have used the devices since `step` was prepared.
  void Restore(const FeatureBatch& batch, const SparseStep& step) {
    if (devices_.Redeem(step.terms[0])) return;
    IndexKeys(batch);
    UploadExamples(batch);
  }

  // Scores the examples [begin, end) on device `d`.
  Pass Forward(size_t d, const FeatureBatch& batch, size_t begin, size_t end,
               ConstRows rows) const {
    Device& device = devices_.device(d);
    const KeyIndex& keys = inputs_[d].keys;
    const size_t m = end - begin;
    Pass pass{.range = {batch.offsets[begin], batch.offsets[end]},
              .features = inputs_[d].features,
              .layers = DeviceLayers(widths_),
              .sums = device.Allocate(m * dim_),
              .scores = device.Allocate(m)};
    kernel::Features& features = pass.features;
    features.offsets = features.offsets + begin;
    features.weights = keys.Gather(rows[kWeightTable], 1, pass.range);
    const DeviceFloats pairs = device.Allocate(m * dim_);
    DeviceFloats deep;
    if (dim_ > 0) {
      features.embeddings =
          keys.Gather(rows[kEmbeddingTable], dim_, pass.range);
      const DeviceFloats pooled = device.Allocate(m * widths_[0]);
      device.Launch(m * dim_, kernel::Pool{features, pooled, pass.sums, pairs});
      deep = pass.layers.Forward(device, rows.subspan(kFirstLayerTable), m,
                                 pooled);
    }
    const DeviceFloats bias = device.Upload(rows[kBiasTable]);
    device.Launch(
        m, kernel::FeatureScores{features, bias, pairs, deep, pass.scores});
    return pass;
  }

  void Backward(const DeviceSlice& slice, const Pass& pass,
                size_t distinct) const {
    Device& device = slice.device;
    const Input& input = inputs_[slice.index];
    const size_t m = slice.size();
    const DeviceFloats slopes = pass.scores;
    const DeviceFloats losses = device.Allocate(m);
    device.Launch(
        m, kernel::ScoreLoss{slice.scale, input.labels + slice.begin, slopes,
                             losses, input.targets + slice.begin,
                             input.weights + slice.begin});
    slice.add_losses(losses, m);
    const DeviceFloats pooled_gradient = device.Allocate(m * widths_[0]);
    if (dim_ > 0) {
      pass.layers.Backward(slice, kFirstLayerTable, slopes, pooled_gradient);
    }
    device.Launch(1,
                  kernel::SumRows{m, 1, slopes, slice.gradients[kBiasTable]});
    slice.done(kBiasTable);

    const auto sum_by_key = [&](size_t table, DeviceFloats terms) {
      input.keys.SumByKey(terms, tables_[table].dim, pass.range, distinct,
                          slice.gradients[table]);
      slice.done(table);
    };
    if (dim_ > 0) {
      device.Launch(m * dim_,
                    kernel::EmbeddingGradients{pass.features, slopes, pass.sums,
                                               pooled_gradient});
      sum_by_key(kEmbeddingTable, pass.features.embeddings);
    }
    device.Launch(m, kernel::WeightGradients{pass.features, slopes});
    sum_by_key(kWeightTable, pass.features.weights);
  }

  const size_t dim_;
  const size_t fields_;
  const std::vector<size_t> widths_;
  const std::vector<SparseTable> tables_;
  DeviceGroup& devices_;
  GradientListener listener_;
  std::vector<Input> inputs_;  // by device
};

}  // namespace

std::unique_ptr<FeatureModel> MakeDeviceFeatureModel(
    const FeatureModelOptions& options, DeviceGroup& devices) {
  return std::make_unique<DeviceFeatureModel>(options, devices);
}

}  // namespace paramo
