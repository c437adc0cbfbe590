#include "worker/data/example_store.h"

#include <utility>
#include <vector>

#include "common/base/status.h"

namespace paramo {

ExampleStore::ExampleStore(const std::string& cache_dir,
                           const ExampleFormat& format,
                           std::shared_ptr<const FeatureScaler> scaler)
    : regression_(format.regression),
      weighted_(!format.weight.empty()),
      scaler_(std::move(scaler)),
      index_(cache_dir, /*memory_bytes_max=*/size_t{4} << 20),
      features_(cache_dir, /*memory_bytes_max=*/size_t{16} << 20) {}

absl::Status ExampleStore::Append(uint8_t label_id, float target,
                                  const Example& example) {
  const std::vector<Feature>& features = example.features;
  if (examples() == UINT32_MAX) {
    return absl::ResourceExhaustedError(
        "a data set is limited to 4,294,967,295 examples");
  }
  ++counts_[label_id];
  const Entry entry = {features_.size(), static_cast<uint32_t>(features.size()),
                       label_id, target, example.weight};
  PARAMO_RETURN_IF_ERROR(index_.Append(&entry, sizeof(entry)));
  return features_.Append(features.data(), features.size() * sizeof(Feature));
}

absl::Status ExampleStore::Read(absl::Span<const uint32_t> indices,
                                absl::Span<float>,
                                absl::Span<int32_t> labels) const {
  for (size_t i = 0; i < indices.size(); ++i) {
    Entry entry = {};
    PARAMO_RETURN_IF_ERROR(
        index_.Read(indices[i] * sizeof(entry), sizeof(entry), &entry));
    labels[i] = entry.label_id == positive_;
  }
  return absl::OkStatus();
}

absl::Status ExampleStore::Fill(Batch& batch) const {
  batch.labels.clear();
  batch.targets.clear();
  batch.weights.clear();
  batch.sparse.Clear();
  std::vector<Feature> features;
  for (const uint32_t index : batch.indices) {
    Entry entry = {};
    PARAMO_RETURN_IF_ERROR(
        index_.Read(index * sizeof(entry), sizeof(entry), &entry));
    features.resize(entry.count);
    PARAMO_RETURN_IF_ERROR(features_.Read(
        entry.offset, entry.count * sizeof(Feature), features.data()));
    scaler_->AppendScaled(features, batch.sparse);
    batch.labels.push_back(entry.label_id == positive_);
    if (regression_) batch.targets.push_back(entry.target);
    if (weighted_) batch.weights.push_back(entry.weight);
  }
  return absl::OkStatus();
}

}  // namespace paramo
