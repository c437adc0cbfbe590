#include "common/ranking/search_filter.h"

#include <algorithm>
#include <iterator>
#include <span>

#include "absl/strings/str_cat.h"

namespace paramo {
namespace {

std::vector<Key> SortedSet(std::span<const Key> keys) {
  std::vector<Key> set(keys.begin(), keys.end());
  std::ranges::sort(set);
  set.erase(std::unique(set.begin(), set.end()), set.end());
  return set;
}

}  // namespace

absl::StatusOr<SearchFilter> SearchFilter::Create(
    std::optional<std::span<const Key>> allow, std::span<const Key> exclude,
    std::vector<std::vector<Key>> exclude_each, size_t queries) {
  if (!exclude_each.empty() && exclude_each.size() != queries) {
    return absl::InvalidArgumentError(
        absl::StrCat("there are ", exclude_each.size(),
                     " lists of keys to exclude for ", queries, " queries"));
  }
  size_t count = (allow.has_value() ? allow->size() : 0) + exclude.size();
  for (const std::vector<Key>& keys : exclude_each) count += keys.size();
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
  for (std::vector<Key>& keys : exclude_each) std::ranges::sort(keys);
  filter.exclude_each_ = std::move(exclude_each);
  return filter;
}

bool SearchFilter::Passes(size_t query, Key key) const {
  return std::ranges::binary_search(keys_, key) == allows_only_ &&
         (exclude_each_.empty() ||
          !std::ranges::binary_search(exclude_each_[query], key));
}

}  // namespace paramo
