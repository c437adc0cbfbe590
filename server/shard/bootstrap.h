// Rebuilding a replica: the state of the receiving shard, and the reading of a
// checkpoint on the primary (shard_checkpoint.cc).
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "server/shard/shard_tables.h"

namespace paramo {

// Whether the shard's stored data is usable, being replaced or being deleted.
//
//   kIntact, kRowsLost -> kInstalling -> kIntact
//                           ^     v
//                        kHalfInstalled
//   any state -> kWipePending -> kWiping -> kIntact
//
// Threads: the shard's strand.
class Bootstrap {
 public:
  enum class State {
    kIntact,
    kRowsLost,       // the store was damaged, so the shard started empty
    kInstalling,     // a checkpoint is arriving
    kHalfInstalled,  // the store has rows of an aborted checkpoint
    kWipePending,    // deletion waits for the flushes in flight
    kWiping,         // the log and the store are deleting the shard
  };

  State state() const { return state_; }
  bool installing() const { return state_ == State::kInstalling; }
  bool has_partial_copy() const {
    return installing() || state_ == State::kHalfInstalled;
  }
  bool wiping() const {
    return state_ == State::kWipePending || state_ == State::kWiping;
  }
  bool may_flush() const { return !installing() && !wiping(); }

  // Transitions. Those that return false did not apply to the current state.
  void LoseRows() { state_ = State::kRowsLost; }
  bool BeginInstall() { return MoveIf(!wiping(), State::kInstalling); }
  bool AbortInstall() { return MoveIf(installing(), State::kHalfInstalled); }
  bool RequestWipe() { return MoveIf(!wiping(), State::kWipePending); }
  bool BeginWipe() {
    return MoveIf(state_ == State::kWipePending, State::kWiping);
  }
  // The checkpoint is installed, or the wipe has finished.
  void Complete() { state_ = State::kIntact; }

 private:
  bool MoveIf(bool allowed, State next) {
    if (allowed) state_ = next;
    return allowed;
  }

  State state_ = State::kIntact;
};

// The primary's position in a checkpoint that it sends.
struct CheckpointCursor {
  Lsn lsn = 0;
  std::string state;            // as of lsn
  std::vector<TableId> tables;  // not yet sent; the last one is in progress
  uint64_t next_row = 0;
  // Eviction changes row numbers, so a table with a budget is read by key.
  std::vector<Key> keys;
  bool by_key = false;
};

struct CheckpointRows {
  TableId table = 0;
  std::string bytes;        // whole records
  std::vector<Key> cold;    // rows to read from the store; ascending
  Lsn newest_deletion = 0;  // the rows so far may reflect deletions up to it
};

// Reads about `bytes_max` of one table. Rows created after the checkpoint began
// reach the learner through the log. Errors: ABORTED  the table got a memory
// budget meanwhile; start again
absl::Status ReadCheckpointRows(const ShardTables& tables,
                                CheckpointCursor& checkpoint, size_t bytes_max,
                                CheckpointRows& rows);

}  // namespace paramo
