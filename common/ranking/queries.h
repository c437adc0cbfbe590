// The limits of a top-k search, which both the client and the server check.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include "absl/status/status.h"

namespace paramo {

inline constexpr size_t kTopKMax = 4096;
inline constexpr size_t kTopKQueriesMax = 4096;
// Of queries x max(k, dim). A request then takes at most 2 MiB, a reply 6 MiB
// and the candidates of a page 16 MiB.
inline constexpr size_t kTopKElementsMax = size_t{1} << 19;

// Shapes: queries [q, dim]; q may be 0.
// Errors: INVALID_ARGUMENT  a partial query, a NaN or an infinity, or a limit
absl::Status CheckQueries(std::span<const float> queries, uint32_t dim,
                          size_t k);

}  // namespace paramo
