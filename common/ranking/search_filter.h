// Limits a top-k search to some keys.
#pragma once

#include <cstddef>
#include <optional>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/types/span.h"
#include "common/base/ids.h"

namespace paramo {

// Of both lists together, which then add 1 MiB to a request.
inline constexpr size_t kFilterKeysMax = size_t{1} << 17;

// A key passes if it is allowed and not excluded. Threads: any.
class SearchFilter {
 public:
  // Every key passes.
  SearchFilter() = default;

  // Without `allow`, every key is allowed; an empty list allows none. The keys
  // may repeat and have any order.
  // Errors: INVALID_ARGUMENT  more than kFilterKeysMax keys
  static absl::StatusOr<SearchFilter> Create(
      std::optional<absl::Span<const Key>> allow,
      absl::Span<const Key> exclude);

  // Cost: O(log keys).
  bool Passes(Key key) const;

  // If true, keys() are the only keys that pass; otherwise the only ones that
  // do not.
  bool allows_only() const { return allows_only_; }
  // Ascending and distinct.
  absl::Span<const Key> keys() const { return keys_; }

 private:
  bool allows_only_ = false;
  std::vector<Key> keys_;
};

}  // namespace paramo
