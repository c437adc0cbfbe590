#include "common/ranking/search_filter.h"

#include <algorithm>
#include <iterator>

#include "absl/strings/str_cat.h"

namespace paramo {
namespace {

std::vector<Key> SortedSet(absl::Span<const Key> keys) {
  std::vector<Key> set(keys.begin(), keys.end());
  std::ranges::sort(set);
  set.erase(std::unique(set.begin(), set.end()), set.end());
  return set;
}

}  // namespace

absl::StatusOr<SearchFilter> SearchFilter::Create(
    std::optional<absl::Span<const Key>> allow, absl::Span<const Key> exclude) {
  const size_t count = (allow.has_value() ? allow->size() : 0) + exclude.size();
  if (count > kFilterKeysMax) {
    return absl::InvalidArgumentError(
        absl::StrCat("allow and exclude have ", count,
                     " keys together; the limit is ", kFilterKeysMax));
  }
  SearchFilter filter;
  filter.allows_only_ = allow.has_value();
  if (allow.has_value()) {
    std::ranges::set_difference(SortedSet(*allow), SortedSet(exclude),
                                std::back_inserter(filter.keys_));
  } else {
    filter.keys_ = SortedSet(exclude);
  }
  return filter;
}

bool SearchFilter::Passes(Key key) const {
  return std::ranges::binary_search(keys_, key) == allows_only_;
}

}  // namespace paramo
