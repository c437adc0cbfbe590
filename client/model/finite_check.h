// Keeps NaNs and infinities out of versions. Servers store only finite values,
// so only the tensors that workers have saved as records need a check.
#pragma once

#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "client/model/saved_model.h"

namespace paramo::model {

// Skips unused entries and those in `allowed`. A buffer may hold infinities, as
// a mask does, unless it is a running statistic. Returns a warning for each
// record that it cannot read.
// Errors: FAILED_PRECONDITION, which names the tensors
absl::StatusOr<std::vector<std::string>> CheckSavedValues(
    const SavedModel& saved, const std::vector<std::string>& allowed);

}  // namespace paramo::model
