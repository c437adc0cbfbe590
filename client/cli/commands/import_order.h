// Orders the parts of an import by the numbers in their names, because a shell
// lists part 10 before part 2.
#pragma once

#include <cstddef>
#include <span>
#include <string>
#include <vector>

#include "absl/status/statusor.h"

namespace paramo::cli {

// Returns the indexes of two or more `names` in the order of their numbers. The
// names must differ in one number only, which counts from 0 without a gap. A
// number that is followed by "-of-" may count from 1.
// Errors: INVALID_ARGUMENT  naming the first name that breaks the rule
absl::StatusOr<std::vector<size_t>> OrderByNumber(
    std::span<const std::string> names);

// Checks that `paths` include all M files of each series named like
// model-00001-of-0000M.safetensors. Otherwise the last parts may be missing.
// Errors: INVALID_ARGUMENT
absl::Status CheckSeriesAreComplete(std::span<const std::string> paths);

}  // namespace paramo::cli
