// Applies a round's result to the model, as the negative of a gradient.
// Source: Reddi et al. 2021.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "absl/status/statusor.h"
#include "common/federated/model_parts.h"
#include "common/federated/settings.h"

namespace paramo::federated {

// The state is this many arrays of the model's size: the model, the rule's
// slots and, for centred clipping, the previous result.
size_t StateArrays(const Settings& settings);

// Returns the next state. Only parameters go through the rule; statistics move
// by their update. `steps` counts the earlier steps, and `update` is [size].
// Errors: ABORTED  the state would not be finite
absl::StatusOr<std::vector<float>> ServerStep(const Settings& settings,
                                              const ModelParts& parts,
                                              uint64_t steps,
                                              std::vector<double> update,
                                              std::vector<float> state);

}  // namespace paramo::federated
