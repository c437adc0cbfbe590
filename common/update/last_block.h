// Keeps the unused elements of a dense tensor's last block out of an update.
// They have initial values like any others, and their weight decay would enter
// the sum of squares of a row-wise rule.
#pragma once

#include <cstdint>
#include <memory>

#include "common/update/rule.h"

namespace paramo {

// Returns a rule that runs `rule` as if the unused elements were 0, and leaves
// them unchanged. `elements` counts those of the whole tensor.
std::unique_ptr<Rule> IgnoreUnusedElements(std::unique_ptr<Rule> rule,
                                           uint64_t elements);

}  // namespace paramo
