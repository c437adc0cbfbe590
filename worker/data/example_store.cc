#include "worker/data/example_store.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "common/base/status.h"

namespace paramo {

absl::Status CheckExampleCount(uint64_t examples) {
  return examples <= UINT32_MAX
             ? absl::OkStatus()
             : absl::ResourceExhaustedError(
                   "a data set is limited to 4,294,967,295 examples");
}

ExampleStore::ExampleStore(const std::string& cache_dir,
                           const ExampleFormat& format,
                           std::shared_ptr<const FeatureScaler> scaler)
    : regression_(format.regression),
      weighted_(!format.weight.empty()),
      scaler_(std::move(scaler)),
      index_(cache_dir, /*memory_bytes_max=*/size_t{4} << 20),
      features_(cache_dir, /*memory_bytes_max=*/size_t{16} << 20) {}

absl::Status ExampleStore::Append(Label label, float weight,
                                  absl::Span<const Feature> features) {
  PARAMO_RETURN_IF_ERROR(CheckExampleCount(examples() + 1));
  ++counts_[label.id];
  const Entry entry = {features_.size(), static_cast<uint32_t>(features.size()),
                       label, weight};
  PARAMO_RETURN_IF_ERROR(index_.Append(&entry, sizeof(entry)));
  return features_.Append(features.data(), features.size() * sizeof(Feature));
}

absl::Status ExampleStore::Scan(
    size_t first, size_t count,
    const std::function<void(StoredExample&)>& visit) const {
  std::vector<Entry> entries;
  std::vector<Feature> features;
  StoredExample example;
  for (size_t done = 0; done < count; done += entries.size()) {
    entries.resize(std::min(kScanExamples, count - done));
    PARAMO_RETURN_IF_ERROR(index_.Read((first + done) * sizeof(Entry),
                                       entries.size() * sizeof(Entry),
                                       entries.data()));
    const uint64_t offset = entries.front().offset;
    features.resize((entries.back().offset - offset) / sizeof(Feature) +
                    entries.back().count);
    PARAMO_RETURN_IF_ERROR(features_.Read(
        offset, features.size() * sizeof(Feature), features.data()));
    for (const Feature* next = features.data(); const Entry& entry : entries) {
      example.label = entry.label;
      example.weight = entry.weight;
      example.features.assign(next, next + entry.count);
      next += entry.count;
      visit(example);
    }
  }
  return absl::OkStatus();
}

absl::Status ExampleStore::Read(absl::Span<const uint32_t> indices,
                                absl::Span<float>,
                                absl::Span<int32_t> labels) const {
  for (size_t i = 0; i < indices.size(); ++i) {
    Entry entry = {};
    PARAMO_RETURN_IF_ERROR(
        index_.Read(indices[i] * sizeof(entry), sizeof(entry), &entry));
    labels[i] = entry.label.id == positive_;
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
    batch.labels.push_back(entry.label.id == positive_);
    if (regression_) batch.targets.push_back(entry.label.target);
    if (weighted_) batch.weights.push_back(entry.weight);
  }
  return absl::OkStatus();
}

}  // namespace paramo
