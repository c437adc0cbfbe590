// Parsed examples with random access, in bounded memory.
#pragma once

#include <array>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "worker/data/dataset.h"
#include "worker/data/example.h"
#include "worker/data/feature_scaler.h"
#include "worker/data/label_set.h"
#include "worker/data/spill_buffer.h"

namespace paramo {

struct StoredExample {
  Label label;
  float weight = 1;
  std::vector<Feature> features;  // unscaled
};

// Errors: RESOURCE_EXHAUSTED if a data set cannot have so many examples.
absl::Status CheckExampleCount(uint64_t examples);

// Call set_positive before reading. Threads: any, but none during Append.
class ExampleStore final : public Dataset {
 public:
  // The training store and the held-out store share `scaler`.
  ExampleStore(const std::string& cache_dir, const ExampleFormat& format,
               std::shared_ptr<const FeatureScaler> scaler);

  // Errors: RESOURCE_EXHAUSTED at 2^32 examples; those of the file system.
  absl::Status Append(Label label, float weight,
                      absl::Span<const Feature> features);
  void set_positive(uint8_t label_id) { positive_ = label_id; }

  size_t positives() const { return counts_[positive_]; }

  // Visits `count` examples from `first` on. Errors: those of the file system.
  absl::Status Scan(size_t first, size_t count,
                    const std::function<void(StoredExample&)>& visit) const;

  size_t examples() const override { return index_.size() / sizeof(Entry); }
  size_t features() const override { return 0; }
  size_t classes() const override { return 2; }
  absl::Status Read(absl::Span<const uint32_t> indices, absl::Span<float>,
                    absl::Span<int32_t> labels) const override;
  absl::Status Fill(Batch& batch) const override;

 private:
  struct Entry {
    uint64_t offset;  // in features_
    uint32_t count;   // of features
    Label label;
    float weight;
  };

  const bool regression_;
  const bool weighted_;
  const std::shared_ptr<const FeatureScaler> scaler_;
  SpillBuffer index_;                           // an Entry per example
  SpillBuffer features_;                        // unscaled Feature records
  std::array<size_t, kLabelsMax> counts_ = {};  // by label id
  uint8_t positive_ = 0;
};

}  // namespace paramo
