#include "server/shard/checkpoint_transfer.h"

#include <algorithm>
#include <utility>

#include "common/base/log.h"
#include "paramo/v1/shard_state.pb.h"

namespace paramo {

CheckpointTransfer::Checkpoint CheckpointTransfer::Begin() {
  --queued_;
  ++running_;
  Checkpoint checkpoint;
  checkpoint.lsn = options_.state.applied();
  checkpoint.state = options_.state.Save(replica().config().epoch);
  for (const auto& [id, table] : options_.state.tables()) {
    checkpoint.tables.emplace_back(id, table->config().admit_after);
  }
  return checkpoint;
}

bool CheckpointTransfer::IsCheaper(const ReplicaId& peer,
                                   uint64_t log_bytes) const {
  return replica().MayCopyTo(peer) &&
         log_bytes > LogBytesMax(options_.state.tables().live_bytes());
}

// A checkpoint has a fixed cost of about 50 ms, which is 8 MiB at 160 MB/s.
uint64_t CheckpointTransfer::LogBytesMax(uint64_t shard_bytes) {
  return std::max(uint64_t{8} << 20, shard_bytes);
}

// The promise is ahead of the configuration while it is being saved.
bool CheckpointTransfer::Accepts(HistoryId history, Epoch epoch) const {
  return replica().role() == Role::kLearner &&
         history == replica().config().history &&
         epoch >= replica().promise().term;
}

bool CheckpointTransfer::MayInstall() const {
  return options_.port.CheckDisk().ok() || installing();
}

absl::Status CheckpointTransfer::BeginInstall(HistoryId history, Epoch epoch) {
  if (!Accepts(history, epoch)) {
    return absl::FailedPreconditionError("not a learner of this shard");
  }
  // A flush in flight could overwrite the checkpoint with older data.
  if (options_.flush.flushes_in_flight() > 0) {
    return absl::UnavailableError("a flush is under way");
  }
  if (wiping()) return absl::UnavailableError("the replica is being deleted");
  phase_ = Phase::kInstalling;
  // Without staged bytes, the coordinator sees only the old copy, and would
  // keep a checkpoint whose first rows wait for room.
  staged_bytes_ = 1;
  options_.flush.CancelSweep();
  options_.on_change();
  return absl::OkStatus();
}

absl::Status CheckpointTransfer::ConfirmInstall(const v1::ShardState& state) {
  if (installing() && Accepts(state.history(), state.epoch()) &&
      replica().ExpectCheckpoint(state.lsn())) {
    return absl::OkStatus();
  }
  return absl::FailedPreconditionError("the checkpoint is not needed");
}

void CheckpointTransfer::AbortInstall() {
  replica().CancelCheckpoint();
  if (installing()) phase_ = Phase::kIdle;
  options_.on_change();
}

absl::Status CheckpointTransfer::Install(const v1::ShardState& state,
                                         Tables tables) {
  if (wiping()) {
    return absl::FailedPreconditionError("the replica is being deleted");
  }
  phase_ = Phase::kIdle;
  absl::Status replaced =
      replica().role() == Role::kLearner && state.lsn() > replica().committed()
          ? options_.replace_state(&state, std::move(tables))
          : absl::AbortedError("the replica changed during a checkpoint");
  if (!replaced.ok()) {
    // The stored rows no longer match the tables in memory.
    replica().Stop(absl::DataLossError(replaced.message()));
    return replaced;
  }
  rows_lost_ = false;
  replica().OnCheckpointInstalled(options_.state.position(),
                                  options_.clock.Now());
  options_.on_change();
  return absl::OkStatus();
}

void CheckpointTransfer::RequestWipe() {
  if (wiping()) return;
  phase_ = Phase::kWipePending;
  LogWarning(
      "shard %d goes on without what this server has of it, up to record %d: "
      "that is deleted, and comes anew from its primary",
      options_.shard, replica().last());
  options_.flush.CancelSweep();
  WipeWhenQuiet();
}

void CheckpointTransfer::RequestLeftoverWipe() {
  if (wiping()) return;
  phase_ = Phase::kWipePending;
  wipes_leftover_ = true;
  LogInfo("deleting the old copy of shard %d, which other servers hold now",
          options_.shard);
  options_.flush.CancelSweep();
  WipeWhenQuiet();
}

// A flush in flight would store rows again after their deletion.
void CheckpointTransfer::WipeWhenQuiet() {
  if (phase_ != Phase::kWipePending) return;
  if (options_.flush.flushes_in_flight() > 0) return;
  phase_ = Phase::kWiping;
  if (std::exchange(wipes_leftover_, false)) {
    options_.port.WipeLeftover();
  } else {
    options_.port.Wipe();
  }
}

void CheckpointTransfer::FinishWipe() {
  phase_ = Phase::kIdle;
  rows_lost_ = false;
}

}  // namespace paramo
