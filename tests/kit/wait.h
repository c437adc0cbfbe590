// Waiting for a condition that has no notification.
#pragma once

#include <algorithm>
#include <chrono>
#include <thread>

#include "absl/time/time.h"
#include "tests/hang_limit.h"

namespace paramo {

// Polls `condition` until it is true. Returns false if `limit` passes first.
// The pauses grow with the wait, because many conditions cost an RPC.
template <typename Condition>
bool WaitUntil(const Condition& condition, absl::Duration limit = kHangLimit) {
  const auto start = std::chrono::steady_clock::now();
  while (!condition()) {
    const auto waited =
        absl::FromChrono(std::chrono::steady_clock::now() - start);
    if (waited > limit) return false;
    std::this_thread::sleep_for(absl::ToChronoMicroseconds(
        std::clamp(waited / 8, absl::Milliseconds(1), absl::Milliseconds(25))));
  }
  return true;
}

}  // namespace paramo
