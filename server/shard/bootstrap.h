// Rebuilding a replica: the state of the receiving shard (shard_checkpoint.cc).
#pragma once

namespace paramo {

// Whether the shard's stored data is usable, being replaced or being deleted.
//
//   kIdle <-> kInstalling
//   either -> kWipePending -> kWiping -> kIdle
//
// Threads: the shard's strand.
class Bootstrap {
 public:
  // The store was damaged, so the shard started empty, and no checkpoint or
  // wipe has replaced it since.
  bool rows_lost() const { return rows_lost_; }
  bool installing() const { return state_ == State::kInstalling; }
  bool wiping() const {
    return state_ == State::kWipePending || state_ == State::kWiping;
  }
  bool may_flush() const { return !installing() && !wiping(); }

  // Transitions. Those that return false did not apply to the current state.
  void LoseRows() { rows_lost_ = true; }
  bool BeginInstall() { return MoveIf(!wiping(), State::kInstalling); }
  bool AbortInstall() { return MoveIf(installing(), State::kIdle); }
  bool RequestWipe() { return MoveIf(!wiping(), State::kWipePending); }
  bool BeginWipe() {
    return MoveIf(state_ == State::kWipePending, State::kWiping);
  }
  // The checkpoint is installed, or the wipe has finished.
  void Complete() { *this = {}; }

 private:
  enum class State {
    kIdle,
    kInstalling,   // a checkpoint is arriving
    kWipePending,  // deletion waits for the flushes in flight
    kWiping,       // the log and the store are deleting the shard
  };

  bool MoveIf(bool allowed, State next) {
    if (allowed) state_ = next;
    return allowed;
  }

  State state_ = State::kIdle;
  bool rows_lost_ = false;
};

}  // namespace paramo
