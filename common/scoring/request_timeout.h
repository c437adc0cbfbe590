// Finds the deadline of a request for scores before the request is admitted.
#pragma once

#include <optional>

#include "absl/strings/string_view.h"
#include "absl/time/time.h"

namespace paramo::scoring {

// Returns Triton's `parameters.timeout`, a number of microseconds, from the
// JSON object at the start of `body`. As in Triton, 0 means that the request
// has no timeout; so does any value other than a positive number.
// ParseInferRequest reports malformed JSON. Cost: one pass without an
// allocation, so that a refusal stays cheap.
std::optional<absl::Duration> FindRequestTimeout(absl::string_view body);

}  // namespace paramo::scoring
