// Keeps NaNs and infinities out of versions. Servers store only finite values,
// so only the tensors that workers have saved as records need a check.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "client/model/saved_model.h"

namespace paramo::model {

// What a trainer has recorded in a save (docs/formats/model_manifest.md).
struct NonFiniteTensors {
  // By name, which is "" in a file of one tensor. False stands for infinities.
  std::map<std::string, bool> has_nan;
  bool is_complete = false;  // all other tensors are finite
};

// `file` may be any bytes. Without a valid note, the result is incomplete.
NonFiniteTensors ParseNonFiniteTensors(absl::string_view file);

// Skips unused entries and those in `allowed`. A buffer may hold infinities, as
// a mask does, unless it is a running statistic. Returns a warning if a save
// does not list all its non-finite tensors.
// Errors: FAILED_PRECONDITION, which names the tensors
absl::StatusOr<std::vector<std::string>> CheckSavedValues(
    const SavedModel& saved, const std::vector<std::string>& allowed);

}  // namespace paramo::model
