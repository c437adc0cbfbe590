// What a failed control-plane call went through; travels in its status.
#pragma once

#include <string>

#include "absl/status/status.h"
#include "absl/time/time.h"

namespace paramo::client {

struct Tried {
  std::string endpoint;  // asked last
  int attempts = 0;
  absl::Duration elapsed;
};

// `status`, which knows `tried` from now on. Not OK.
absl::Status WithTried(absl::Status status, const Tried& tried);

// Nothing was tried where `status` does not know.
Tried TriedOf(const absl::Status& status);

}  // namespace paramo::client
