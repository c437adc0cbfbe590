// The check of --memory-limit against the limit that the kernel enforces.
#pragma once

#include <cstdint>

#include "absl/status/status.h"

namespace paramo {

// Both are in bytes; see ContainerMemory in common/base/resources.h.
// Errors: INVALID_ARGUMENT  the kernel would kill the process below `limit`
absl::Status CheckMemoryLimit(uint64_t limit, uint64_t container);

}  // namespace paramo
