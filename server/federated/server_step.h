// Applies a round's result to the model, as the negative of a gradient.
// Source: Reddi et al. 2021.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "absl/status/statusor.h"
#include "common/federated/settings.h"

namespace paramo::federated {

// The state is this many arrays of the model's size: the model, the rule's
// slots and, for centred clipping, the previous result.
size_t StateArrays(const Settings& settings);

// Returns the next state. `steps` counts the earlier ones.
// Errors: ABORTED  the state would not be finite
absl::StatusOr<std::vector<float>> ServerStep(const Settings& settings,
                                              uint64_t steps,
                                              std::span<const double> update,
                                              std::vector<float> state);

}  // namespace paramo::federated
