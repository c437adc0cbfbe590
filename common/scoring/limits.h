// The limits of one request for scores (docs/reference/limits.md).
#pragma once

#include <cstddef>

namespace paramo::scoring {

inline constexpr size_t kBodyBytesMax = size_t{4} << 20;
inline constexpr size_t kJsonNestingMax = 16;
inline constexpr size_t kIdBytesMax = 1024;
inline constexpr size_t kExamplesMax = 8192;
// Applies separately to the JSON values, to the elements of all inputs, and to
// the cells and items of all examples.
inline constexpr size_t kValuesMax = size_t{1} << 17;

}  // namespace paramo::scoring
