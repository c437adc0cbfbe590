// A push without a deadline, for callers inside the project.
#pragma once

#include <chrono>

namespace paramo {

// As the deadline of a push, this value keeps the push until every shard has
// taken it or has refused it for good. The caller bounds its own wait.
inline constexpr std::chrono::milliseconds kUntilAnswered =
    std::chrono::milliseconds::min();

}  // namespace paramo
