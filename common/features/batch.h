// The examples that a model trains on or scores in one call.
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

namespace paramo {

// Example e has the features [offsets[e], offsets[e + 1]).
struct SparseFeatures {
  std::vector<uint64_t> offsets = {0};
  std::vector<uint64_t> keys;
  std::vector<float> values;
  std::vector<uint32_t> fields;

  void Clear() {
    offsets.resize(1);
    keys.clear();
    values.clear();
    fields.clear();
  }
  // Leaves the offsets to the caller.
  void Resize(size_t features) {
    keys.resize(features);
    values.resize(features);
    fields.resize(features);
  }
};

// The examples of one step.
struct Batch {
  size_t size = 0;
  uint64_t number = 0;  // no other batch of the job has it; seeds draws
  uint64_t epoch = 0;   // of the job
  std::vector<uint64_t> indices;  // [size], in the data set
  std::vector<float> features;    // [size, features]
  std::vector<int32_t> labels;    // [size]
  SparseFeatures sparse;          // for logistic and deepfm
  std::vector<float> targets;     // [size] for regression, otherwise empty
  std::vector<float> weights;     // [size], or empty if all are 1
  std::vector<uint64_t> groups;   // [size] as Example::group, or empty
};

}  // namespace paramo
