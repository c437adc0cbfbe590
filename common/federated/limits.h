// Limits and timeouts that sites and the aggregator share
// (docs/strategies/federated.md).
#pragma once

#include <cstddef>

#include "absl/time/time.h"

namespace paramo::federated {

inline constexpr size_t kParametersMax = size_t{1} << 27;  // 512 MiB
inline constexpr size_t kChunkValues = size_t{1} << 19;    // 2 MiB
inline constexpr size_t kSitesMax = 4096;
inline constexpr size_t kNameBytesMax = 100;
inline constexpr size_t kLayoutBytesMax = size_t{1} << 20;
inline constexpr size_t kMetricsMax = 16;
inline constexpr size_t kSiteSettingsBytesMax = 4 << 10;
inline constexpr size_t kScheduleBytesMax = 512 << 10;
inline constexpr double kWeightMin = 1e-9;
// A site's sealed shares, 129 x 82 bytes, must fit into one row of 12 KiB.
inline constexpr size_t kNeighboursMax = 128;

inline constexpr absl::Duration kHeartbeatPeriod = absl::Seconds(3);
inline constexpr absl::Duration kSiteTimeout = absl::Seconds(15);
inline constexpr absl::Duration kLongPollMax = absl::Seconds(5);

}  // namespace paramo::federated
