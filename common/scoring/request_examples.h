// Converts the inputs of a request to features, as the readers of files do.
#pragma once

#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/features/example.h"
#include "common/scoring/infer_request.h"

namespace paramo::scoring {

// Returns the name of each field's input. LIBSVM has one input of whole lines.
std::vector<std::string> InputNames(const ExampleFormat& format);

using ExampleFeatures = std::vector<Feature>;

// Returns the unscaled features of each example. Ignores unknown inputs, so
// that one request can suit versions with different columns. Errors:
// INVALID_ARGUMENT, which names the column or the limit.
absl::StatusOr<std::vector<ExampleFeatures>> ReadRequestExamples(
    const InferRequest& request, const ExampleFormat& format);

}  // namespace paramo::scoring
