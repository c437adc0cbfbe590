// Rebuilding a replica: the state of the receiving shard (shard_checkpoint.cc).
#pragma once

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

}  // namespace paramo
