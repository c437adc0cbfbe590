// Parsed examples with random access, in bounded memory.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "absl/types/span.h"
#include "common/features/example.h"
#include "common/features/feature_scaler.h"
#include "common/threads/threads.h"
#include "worker/data/cache/feature_packer.h"
#include "worker/data/cache/record_file.h"
#include "worker/data/dataset.h"
#include "worker/data/label_set.h"

namespace paramo {

struct StoredExample {
  Label label;
  float weight = 1;
  std::vector<Feature> features;  // unscaled
  uint64_t group = 0;             // as Example::group
};

// Errors: RESOURCE_EXHAUSTED if one share cannot have so many examples.
absl::Status CheckExampleCount(uint64_t examples);

// Call set_positive before reading. Threads: any, but none during Append.
class ExampleStore {
 public:
  // The caller shares `scaler`, and completes its statistics before Fill.
  ExampleStore(const std::string& cache_dir, const ExampleFormat& format,
               std::shared_ptr<const FeatureScaler> scaler, Threads threads);

  const FeaturePacker& packer() const { return packer_; }  // also during Append
  const Threads& threads() const { return threads_; }
  size_t examples() const { return records_.size(); }
  uint64_t bytes() const { return records_.bytes(); }

  // `features` come from packer(). Errors: those of RecordFile.
  absl::Status Append(Label label, float weight, uint64_t group,
                      absl::string_view features);
  void set_positive(uint8_t label_id) { positive_ = label_id; }

  // Visits `count` examples from `first` on; `place` counts them from 0. An
  // example comes without its features unless they are needed. After each
  // batch, `advance` gets the number of examples that were visited.
  // Errors: those of the file system and of `advance`.
  absl::Status Scan(
      size_t first, size_t count,
      const std::function<bool(size_t place)>& needs_features,
      const std::function<void(size_t place, StoredExample&)>& visit,
      const std::function<absl::Status(size_t places)>& advance = {}) const;

  // As Dataset::Fill, for `rows` instead of batch.indices.
  absl::Status Fill(std::span<const uint64_t> rows, Batch& batch) const;

 private:
  const bool regression_;
  const bool weighted_;
  const bool grouped_;
  const std::shared_ptr<const FeatureScaler> scaler_;
  const Threads threads_;
  const FeaturePacker packer_;
  // Append must not write to the cache lines from which threads read packer_.
  alignas(64) RecordFile records_;
  std::string record_;  // the buffer of Append
  uint8_t positive_ = 0;
};

// A data set whose Fill selects rows of an ExampleStore.
class StoredDataset : public Dataset {
 public:
  size_t features() const final { return 0; }
  size_t classes() const final { return 2; }
  absl::Status Read(absl::Span<const uint32_t> indices, absl::Span<float>,
                    absl::Span<int32_t> labels) const final;
  absl::Status Fill(Batch& batch) const override = 0;
};

}  // namespace paramo
