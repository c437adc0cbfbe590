// The limits of service Hints (hints.proto).
#pragma once

namespace paramo::wire {

// Of one request.
inline constexpr int kHintKeysMax = 1 << 20;
inline constexpr int kHintPartsMax = 1 << 16;

// The longest time for which announced rows are protected.
inline constexpr int kHintSeconds = 30;

}  // namespace paramo::wire
