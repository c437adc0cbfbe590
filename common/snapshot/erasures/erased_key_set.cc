#include "common/snapshot/erasures/erased_key_set.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include "common/snapshot/erasures/run.h"

namespace paramo::erasure {

bool ErasedKeySet::Contains(uint64_t key) const {
  return std::ranges::any_of(parts_, [key](const Part& part) {
    return std::ranges::binary_search(*part.hashes,
                                      HashKey(part.cluster_id, key));
  });
}

void ErasedKeySet::Add(uint64_t cluster_id, std::vector<uint64_t> hashes) {
  if (hashes.empty()) return;
  if (!std::ranges::is_sorted(hashes)) std::ranges::sort(hashes);
  hashes.erase(std::ranges::unique(hashes).begin(), hashes.end());
  auto part = std::ranges::find(parts_, cluster_id, &Part::cluster_id);
  if (part == parts_.end()) {
    part = parts_.insert(part, {cluster_id, nullptr});
  } else {
    std::vector<uint64_t> both;
    both.reserve(part->hashes->size() + hashes.size());
    std::ranges::set_union(*part->hashes, hashes, std::back_inserter(both));
    hashes = std::move(both);
  }
  part->hashes =
      std::make_shared<const std::vector<uint64_t>>(std::move(hashes));
}

void ErasedKeySet::Include(const ErasedKeySet& other) {
  parts_.append_range(other.parts_);
}

}  // namespace paramo::erasure
