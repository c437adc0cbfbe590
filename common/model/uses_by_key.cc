#include "common/model/uses_by_key.h"

#include <algorithm>
#include <numeric>

namespace paramo {

// A counting sort. While the uses are placed, starts_[k + 1] moves from the
// first use of key k to the first use of the next key.
void UsesByKey::Group(const FeatureBatch& batch, const SparseStep& step) {
  starts_.assign(step.parts[kEmbeddingTable].keys.size() + 2, 0);
  for (const uint32_t key : step.terms) ++starts_[key + 2];
  std::partial_sum(starts_.begin(), starts_.end(), starts_.begin());
  uses_.resize(step.terms.size());
  for (size_t e = 0; e < batch.size(); ++e) {
    for (size_t i = batch.offsets[e]; i < batch.offsets[e + 1]; ++i) {
      uses_[starts_[step.terms[i] + 1]++] = {
          static_cast<uint32_t>(e), batch.fields.empty() ? 0 : batch.fields[i],
          batch.values[i]};
    }
  }
}

size_t UsesByKey::FindKeyAfter(size_t uses) const {
  return std::ranges::lower_bound(starts_, uses) - starts_.begin();
}

}  // namespace paramo
