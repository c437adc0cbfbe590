// The time after which a test gives up waiting for something that must happen.
#pragma once

#include "absl/time/time.h"

namespace paramo {

// Only a failing test waits this long, so the limit leaves room for a machine
// that is many times slower than usual.
inline constexpr absl::Duration kHangLimit = absl::Minutes(5);

}  // namespace paramo
