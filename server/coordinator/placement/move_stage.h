// The stages of a repair, a drain or a move.
#pragma once

namespace paramo {

// Where a shard stands, in the order in which it passes the stages. Each stage
// follows from stored facts and from reports, so a new coordinator continues
// where the last one stopped.
enum class MoveStage {
  kUnavailable,     // it has no primary to copy from
  kAwaitingServer,  // for a server's return, or for any server to copy to
  kAwaitingRoom,    // its next copy fits nowhere
  kQueued,          // it differs from the plan, and waits for its turn
  kCopying,         // a learner is catching up
  kTransferring,    // another replica is taking over as primary
  kDropping,        // the replica that was replaced is leaving
  kSettled,
};

}  // namespace paramo
