// How timeouts between processes follow the coordinator's --failure-timeout.
#pragma once

#include <cstdint>

#include "absl/time/time.h"
#include "common/base/limits.h"

namespace paramo {

// Returns the time to add to a timeout that was chosen for a failure timeout of
// 300 ms. A pause that the coordinator tolerates then breaks no connection. A
// factor would instead turn 3 s into 100 s at a setting of 10 s. The argument
// is 0 while the setting is unknown.
inline absl::Duration FailureSlack(uint32_t failure_timeout_ms) {
  constexpr uint32_t kDefaultMs = kPeerSilenceMs;
  return absl::Milliseconds(
      failure_timeout_ms > kDefaultMs ? failure_timeout_ms - kDefaultMs : 0);
}

}  // namespace paramo
