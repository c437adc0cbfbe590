// Limits a top-k search to some keys.
#pragma once

#include <cstddef>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "absl/status/statusor.h"
#include "common/base/ids.h"
#include "common/base/slice.h"

namespace paramo {

// Of all lists together, which then add 1 MiB to a request.
inline constexpr size_t kFilterKeysMax = size_t{1} << 17;

// A key passes if it is allowed and not excluded. Threads: any.
class SearchFilter {
 public:
  // Every key passes.
  SearchFilter() = default;

  // Without `allow`, every key is allowed; an empty list allows none. The keys
  // may repeat and have any order. `exclude_each` is empty, or has a list for
  // each of the `queries` that applies to that query alone.
  // Errors: INVALID_ARGUMENT  more than kFilterKeysMax keys, or another number
  //                           of lists
  static absl::StatusOr<SearchFilter> Create(
      std::optional<std::span<const Key>> allow, std::span<const Key> exclude,
      std::vector<std::vector<Key>> exclude_each = {}, size_t queries = 0);

  // The same for a TopKRequest or a RetrieveRequest, whose `exclude` differ in
  // type.
  template <typename Request>
  static absl::StatusOr<SearchFilter> Of(const Request& request,
                                         std::span<const Key> exclude,
                                         size_t queries) {
    std::optional<std::span<const Key>> allow;
    if (request.has_allow()) allow = SpanOf(request.allow().keys());
    std::vector<std::vector<Key>> each;
    for (const auto& list : request.exclude_each()) {
      each.emplace_back(list.keys().begin(), list.keys().end());
    }
    return Create(allow, exclude, std::move(each), queries);
  }

  // Cost: O(log keys).
  bool Passes(size_t query, Key key) const;

  // If true, only keys() can pass; otherwise they pass for no query.
  bool allows_only() const { return allows_only_; }
  // Ascending and distinct.
  std::span<const Key> keys() const { return keys_; }

 private:
  bool allows_only_ = false;
  std::vector<Key> keys_;
  std::vector<std::vector<Key>> exclude_each_;  // each one ascending
};

}  // namespace paramo
