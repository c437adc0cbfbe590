// Explains why a joiner's model is not its group's.
#pragma once

#include <string>

#include "absl/strings/string_view.h"

namespace paramo {

// Signatures are lines of `name: description`, such as "bias: float32[10]".
// Returns a sentence about the first few names whose descriptions differ, or
// an empty string if there are none.
std::string DescribeDifference(absl::string_view own, absl::string_view group);

}  // namespace paramo
