// Passes the sizes that the servers report to the planner's shares.
#pragma once

#include "server/coordinator/placement/planner.h"
#include "server/coordinator/placement/room_ledger.h"

namespace paramo {

// Returns whether a share has changed. Shares are relative, so they stay while
// the size of a planned server is unknown, as after an election.
bool FollowSizes(const ClusterFacts& facts, const RoomLedger& ledger,
                 Planner& planner);

}  // namespace paramo
