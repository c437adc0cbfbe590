// How scoring reads the rows of a published version.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "absl/status/statusor.h"

namespace paramo::scoring {

struct FoundRows {
  std::vector<float> values;  // [keys, dim]; initial values where not found
  std::string found;          // [keys]: 1 if the key has a row
};

// Returns the rows of `keys` in each of `entries`, which are names in the
// manifest of one version. Errors: NOT_FOUND for an unknown entry.
using RowLookup = std::function<absl::StatusOr<std::vector<FoundRows>>(
    const std::vector<std::string>& entries,
    const std::vector<uint64_t>& keys)>;

}  // namespace paramo::scoring
