// The features of a batch, grouped by key.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "common/model/feature_model.h"

namespace paramo {

// Keys go by their index in the step. Threads: const methods from any.
class UsesByKey {
 public:
  // One occurrence of a key in the batch.
  struct Use {
    uint32_t example;
    uint32_t field;
    float value;
  };

  void Group(const FeatureBatch& batch, const SparseStep& step);

  size_t size() const { return uses_.size(); }
  // In the order of the batch.
  std::span<const Use> Of(size_t key) const {
    return {uses_.data() + starts_[key], starts_[key + 1] - starts_[key]};
  }
  // Returns the first key that has at least `uses` uses before its own.
  size_t FindKeyAfter(size_t uses) const;

 private:
  std::vector<uint32_t> starts_;  // of each key's uses, and their end
  std::vector<Use> uses_;
};

}  // namespace paramo
