#include "worker/data/example_store.h"

#include <algorithm>
#include <numeric>
#include <span>
#include <utility>
#include <vector>

#include "absl/types/span.h"
#include "common/base/status.h"
#include "worker/data/cache/packed_numbers.h"

namespace paramo {
namespace {

constexpr size_t kFillExamples = 1024;  // about 100 us for one thread
constexpr size_t kPrefetchExamples = 16;
constexpr size_t kPrefetchBytes = 320;  // covers a row of 40 fields

// A record starts with one byte for the label's id (two bits) and the forms of
// the target and the weight (three bits each). Those two numbers follow unless
// they have their default values, then the group if the job has groups, and
// then the packed features.
struct RecordHead {
  static constexpr size_t kBytesMax = 1 + 2 * sizeof(float);

  void Write(char*& out) const {
    const auto write = [&](float value, float usual) {
      return packed::SameBits(value, usual) ? packed::kAbsent
                                            : packed::WriteNumber(value, out);
    };
    char* const forms = out++;
    *forms = label.id | write(label.target, 0) << 2;
    *forms |= write(weight, 1) << 5;
  }

  static RecordHead Read(const char*& in) {
    const auto read = [&](unsigned form, float usual) {
      return form == packed::kAbsent ? usual : packed::ReadNumber(form, in);
    };
    const unsigned forms = packed::Read<uint8_t>(in);
    return {{forms & 3, read(forms >> 2 & 7, 0)}, read(forms >> 5, 1)};
  }

  Label label;
  float weight = 1;
};
static_assert(kLabelsMax <= 4);

}  // namespace

absl::Status CheckExampleCount(uint64_t examples) {
  return examples <= UINT32_MAX
             ? absl::OkStatus()
             : absl::ResourceExhaustedError(
                   "a worker's share of the data is limited to 4,294,967,295 "
                   "examples; use more workers, with `data.partition: blocks`");
}

ExampleStore::ExampleStore(const std::string& cache_dir,
                           const ExampleFormat& format,
                           std::shared_ptr<const FeatureScaler> scaler,
                           Threads threads)
    : regression_(format.regression),
      weighted_(!format.weight.empty()),
      grouped_(!format.group.empty()),
      scaler_(std::move(scaler)),
      threads_(std::move(threads)),
      packer_(format),
      records_(cache_dir) {}

absl::Status ExampleStore::Append(Label label, float weight, uint64_t group,
                                  absl::string_view features) {
  char head[RecordHead::kBytesMax + packed::kVarintBytesMax];
  char* end = head;
  RecordHead{label, weight}.Write(end);
  if (grouped_) packed::WriteVarint(group, end);
  record_.assign(head, end).append(features.data(), features.size());
  return records_.Append(record_);
}

absl::Status ExampleStore::Scan(
    size_t first, size_t count,
    const std::function<bool(size_t place)>& needs_features,
    const std::function<void(size_t place, StoredExample&)>& visit,
    const std::function<absl::Status(size_t places)>& advance) const {
  std::vector<uint64_t> rows;
  RecordFile::Records records;
  SparseFeatures sparse;
  StoredExample example;
  for (size_t place = 0; place < count;) {
    rows.resize(std::min(kScanExamples, count - place));
    std::iota(rows.begin(), rows.end(), first + place);
    PARAMO_RETURN_IF_ERROR(records_.Find(rows, records));
    for (const char* record : records.starts) __builtin_prefetch(record);
    for (const char* record : records.starts) {
      const RecordHead head = RecordHead::Read(record);
      example.label = head.label;
      example.weight = head.weight;
      if (grouped_) example.group = packed::ReadVarint(record);
      const size_t features =
          needs_features(place) ? FeaturePacker::CountFeatures(record) : 0;
      example.features.resize(features);
      sparse.Resize(features);
      if (features > 0) packer_.Unpack(record, 0, sparse);
      for (size_t i = 0; i < features; ++i) {
        example.features[i] = {sparse.keys[i], sparse.values[i],
                               sparse.fields[i]};
      }
      visit(place++, example);
    }
    if (advance) PARAMO_RETURN_IF_ERROR(advance(place));
  }
  return absl::OkStatus();
}

absl::Status ExampleStore::Fill(std::span<const uint64_t> rows,
                                Batch& batch) const {
  RecordFile::Records records;
  PARAMO_RETURN_IF_ERROR(records_.Find(rows, records));
  std::vector<const char*>& starts = records.starts;
  const auto ahead = [&](size_t e) {
    return starts[std::min(e + kPrefetchExamples, starts.size() - 1)];
  };
  SparseFeatures& sparse = batch.sparse;
  batch.labels.clear();
  batch.targets.clear();
  batch.weights.clear();
  batch.groups.clear();
  sparse.offsets.assign(1, 0);
  for (size_t e = 0; e < rows.size(); ++e) {
    __builtin_prefetch(ahead(e));
    const RecordHead head = RecordHead::Read(starts[e]);
    batch.labels.push_back(head.label.id == positive_);
    if (regression_) batch.targets.push_back(head.label.target);
    if (weighted_) batch.weights.push_back(head.weight);
    if (grouped_) batch.groups.push_back(packed::ReadVarint(starts[e]));
    sparse.offsets.push_back(sparse.offsets.back() +
                             FeaturePacker::CountFeatures(starts[e]));
  }
  sparse.Resize(sparse.offsets.back());
  threads_.ForRanges(rows.size(), kFillExamples, [&](size_t begin, size_t end) {
    for (size_t e = begin; e < end; ++e) {
      for (size_t at = 0; at < kPrefetchBytes; at += 64) {
        __builtin_prefetch(ahead(e) + at);
      }
      packer_.Unpack(starts[e], sparse.offsets[e], sparse);
      scaler_->ScaleExample(e, sparse);
    }
  });
  return absl::OkStatus();
}

absl::Status StoredDataset::Read(absl::Span<const uint32_t> indices,
                                 absl::Span<float>,
                                 absl::Span<int32_t> labels) const {
  Batch batch;
  batch.indices.assign(indices.begin(), indices.end());
  PARAMO_RETURN_IF_ERROR(Fill(batch));
  std::ranges::copy(batch.labels, labels.begin());
  return absl::OkStatus();
}

}  // namespace paramo
