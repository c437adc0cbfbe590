// A side is the set of buffers that the pull and the push of one step use.
// Steps take the sides in turn (docs/internals/worker.md).
#pragma once

namespace paramo {

// An unused side holds no memory.
inline constexpr int kSidesMax = 10;

}  // namespace paramo
