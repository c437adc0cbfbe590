#include "worker/step/recent_keys.h"

namespace paramo {

const RecentKeys::Classes& RecentKeys::Add(std::span<const uint64_t> keys) {
  if (batches_.size() == workers_) ForgetOldest();
  batches_.emplace_back(keys.begin(), keys.end());
  classes_.frequent.clear();
  classes_.rare.clear();
  const size_t seen = batches_.size();
  for (uint32_t k = 0; k < keys.size(); ++k) {
    const size_t count = ++counts_[keys[k]];
    // This is count * W / seen > sqrt(W), without rounding.
    const bool is_frequent = count * count * workers_ > seen * seen;
    (is_frequent ? classes_.frequent : classes_.rare).push_back(k);
  }
  return classes_;
}

void RecentKeys::ForgetOldest() {
  for (const uint64_t key : batches_.front()) {
    const auto count = counts_.find(key);
    if (--count->second == 0) counts_.erase(count);
  }
  batches_.pop_front();
}

}  // namespace paramo
