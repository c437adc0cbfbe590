// Makes the spans for which std::span has no constructor or method.
#pragma once

#include <algorithm>
#include <cstddef>
#include <span>

namespace paramo {

// Converts protobuf's repeated fields, which std::span does not accept.
template <typename Array>
constexpr auto SpanOf(const Array& array) {
  return std::span(array.data(), static_cast<size_t>(array.size()));
}

// Returns up to `count_max` elements from `first` on. Unlike subspan(), it
// stops at the end of the range. `first` must not be above the range's size.
template <typename Range>
constexpr auto SliceUpTo(Range&& range, size_t first, size_t count_max) {
  return std::span(range.data() + first,
                   std::min<size_t>(count_max, range.size() - first));
}

}  // namespace paramo
