// The timeouts of failure detection, and how they follow from the coordinator's
// settings (docs/internals/failover.md). The constants are the base times, for
// a failure timeout of 300 ms.
#pragma once

#include "absl/time/time.h"
#include "common/base/limits.h"

namespace paramo {

inline constexpr absl::Duration kHeartbeatPeriod = absl::Milliseconds(50);
// Six heartbeats. A false suspicion costs a registration, never safety.
inline constexpr absl::Duration kSuspicionTime = absl::Milliseconds(300);
// While another server is overdue too, the silent ones get up to so much more:
// whoever is cut off hears the last of all within a heartbeat's period, and is
// to find them silent together.
inline constexpr absl::Duration kOverdueTime = absl::Milliseconds(100);
// A server hears of its registration once that is stored, and has things to do
// before its first heartbeat: until then it is given so much more.
inline constexpr absl::Duration kBeatGrace = absl::Seconds(1);
// A probe passes through more threads than a heartbeat, so that a server, or a
// coordinator, that starves is to be found silent before it is out of reach.
inline constexpr absl::Duration kProbeSuspicion = absl::Milliseconds(350);
// A server that has just registered may not serve yet, or its first connection
// take a while: until it has answered once it is given so much more.
inline constexpr absl::Duration kProbeGrace = absl::Seconds(2);
// One that others reach, as its work shows, is busy: it is waited for so long.
inline constexpr absl::Duration kBusyPatience = absl::Seconds(10);
// Two probes and the way of one. A healthy server is late sometimes, which has
// no consequence but that its primaries drop nobody meanwhile.
inline constexpr absl::Duration kProbeLate = absl::Milliseconds(120);

struct FailureTimes {
  absl::Duration heartbeat = kHeartbeatPeriod;  // also between probes
  absl::Duration failure = kSuspicionTime;
  absl::Duration stall = absl::Milliseconds(kPeerStallMs);  // of a backup

  // Return a base time, stretched as much as the setting is.
  absl::Duration ByHeartbeat(absl::Duration time) const {
    return time * absl::FDivDuration(heartbeat, kHeartbeatPeriod);
  }
  absl::Duration ByFailure(absl::Duration time) const {
    return time * absl::FDivDuration(failure, kSuspicionTime);
  }
};

}  // namespace paramo
