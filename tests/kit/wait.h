// Waiting for a condition that has no notification.
#pragma once

#include <chrono>
#include <thread>

#include "absl/time/time.h"
#include "tests/hang_limit.h"

namespace paramo {

// Polls `condition` until it is true. Returns false if `limit` passes first.
template <typename Condition>
bool WaitUntil(const Condition& condition, absl::Duration limit = kHangLimit) {
  const auto start = std::chrono::steady_clock::now();
  while (!condition()) {
    if (absl::FromChrono(std::chrono::steady_clock::now() - start) > limit) {
      return false;
    }
    std::this_thread::sleep_for(std::chrono::milliseconds(2));
  }
  return true;
}

}  // namespace paramo
