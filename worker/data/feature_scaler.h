// Scales numeric features, as `data.scaling` specifies (docs/data.md).
#pragma once

#include <cstdint>

#include "absl/container/flat_hash_map.h"
#include "absl/types/span.h"
#include "worker/data/dataset.h"
#include "worker/data/example.h"

namespace paramo {

// Threads: AppendScaled from any, once all examples are observed.
class FeatureScaler {
 public:
  explicit FeatureScaler(const ExampleFormat& format)
      : scaling_(format.scaling),
        numeric_fields_(format.numeric_fields()),
        center_(format.csv()) {}

  // Adds a training example to the statistics of Scaling::kStandard.
  void Observe(absl::Span<const Feature> features);

  // Appends one example to `out`.
  void AppendScaled(absl::Span<const Feature> features,
                    SparseFeatures& out) const;

 private:
  struct Moments {
    double count = 0;
    double mean = 0;
    double squares = 0;  // sum of squared differences from the mean
  };
  float Scale(const Feature& feature) const;

  const Scaling scaling_;
  const size_t numeric_fields_;
  // LIBSVM omits zeros, so shifting the other values would change their
  // meaning.
  const bool center_;
  absl::flat_hash_map<uint64_t, Moments> moments_;
};

}  // namespace paramo
