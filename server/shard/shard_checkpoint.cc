// A shard's state on its way to a replica that the log does not reach: the
// non-row state as of some lsn L, then every row as it is by then, at L or
// later. The log goes on behind L; a row's own lsn tells which records it has
// seen.
//
//   primary                         learner
//   BeginCheckpoint: state of L --> BeginInstall: nothing in flight
//   a TableScan of each table ----> staged runs, which no reader sees
//   (end) ------------------------> new tables; runs and state replace the
//                                   stored ones; Install: all at once
#include <algorithm>
#include <utility>

#include "common/base/check.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/routing/lineage.h"
#include "paramo/v1/shard_state.pb.h"
#include "server/shard/shard.h"

namespace paramo {

void Shard::QueueCheckpoint() { flush_.CopyQueued(); }

void Shard::EndCheckpoint() { flush_.CopyEnded(); }

// Reading one shard's records passes over those of all the others.
bool Shard::CopyIsCheaper(const ReplicaId& peer, uint64_t log_bytes) const {
  constexpr uint64_t kLogBytesMin = uint64_t{32} << 20;
  return replica_->MayCopyTo(peer) &&
         log_bytes > std::max(kLogBytesMin, tables_.live_bytes());
}

Shard::Checkpoint Shard::BeginCheckpoint() {
  flush_.CopyStarted();
  Checkpoint checkpoint;
  checkpoint.lsn = applied_;
  checkpoint.state = SaveState();
  for (const auto& [id, table] : tables_) {
    checkpoint.tables.emplace_back(id, table->config().admit_after);
  }
  return checkpoint;
}

// The promise is ahead of the configuration while it is being saved.
bool Shard::TakesCheckpointOf(HistoryId history, Epoch epoch) const {
  return replica_->role() == Role::kLearner && history == config().history &&
         epoch >= replica_->promise().term;
}

bool Shard::HoldsDroppedTable() const {
  if (view_ == nullptr || view_->state == nullptr) return false;
  return std::any_of(tables_.begin(), tables_.end(), [&](const auto& entry) {
    return IsTableDropped(*view_->state, entry.first);
  });
}

// A shard must not move to a full disk, where it would take no pushes. But the
// record of a drop frees space.
bool Shard::MayCatchUp() const {
  return options_.port->CheckDisk().ok() || HoldsDroppedTable();
}

bool Shard::MayInstall() const {
  return options_.port->CheckDisk().ok() || bootstrap_.installing();
}

// A learner that lacks the checkpoint's records counts for no commit.
void Shard::MakeRoomFor(const v1::ShardState& state) {
  if (TakesCheckpointOf(state.history(), state.epoch()) &&
      state.lsn() > replica_->last() && HoldsDroppedTable()) {
    OnVoid();
  }
}

absl::Status Shard::BeginInstall(HistoryId history, Epoch epoch) {
  if (!TakesCheckpointOf(history, epoch)) {
    return absl::FailedPreconditionError("not a learner of this shard");
  }
  // A flush under way could put older rows, or an older state, over what comes
  // now.
  if (flush_.flushes_in_flight() > 0)
    return absl::UnavailableError("a flush is under way");
  if (!bootstrap_.BeginInstall()) {
    return absl::UnavailableError("the replica is being deleted");
  }
  flush_.CancelSweep();
  UpdateDirty();
  return absl::OkStatus();
}

absl::Status Shard::ConfirmInstall(const v1::ShardState& state) {
  if (bootstrap_.installing() &&
      TakesCheckpointOf(state.history(), state.epoch()) &&
      replica_->ExpectCheckpoint(state.lsn())) {
    return absl::OkStatus();
  }
  return absl::FailedPreconditionError("the checkpoint is not needed");
}

void Shard::AbortInstall() {
  replica_->CancelCheckpoint();
  bootstrap_.AbortInstall();
  UpdateDirty();
}

absl::Status Shard::Install(const v1::ShardState& state,
                            std::vector<std::unique_ptr<TableShard>> tables) {
  bootstrap_.AbortInstall();
  if (bootstrap_.wiping()) {
    return absl::FailedPreconditionError("the replica is being deleted");
  }
  const absl::Status replaced =
      replica_->role() == Role::kLearner && state.lsn() > replica_->committed()
          ? ReplaceState(&state, std::move(tables))
          : absl::AbortedError("the replica changed during a checkpoint");
  if (!replaced.ok()) {
    // The stored rows no longer match the tables in memory.
    replica_->Stop(absl::DataLossError(replaced.message()));
    return replaced;
  }
  bootstrap_.Complete();
  replica_->OnCheckpointInstalled(
      {applied_, applied_header_.crc32c, applied_header_.epoch},
      options_.clock->Now());
  UpdateDirty();
  return absl::OkStatus();
}

// A shard that goes on in another history (rule 3.10): acknowledged pushes may
// be lost, so no session of an earlier one goes on, and replicas of an earlier
// one begin anew; as do those that a kill left without what only memory had.
//
//   what is here is void ------> no flush any more
//   the last flush is settled -> Wipe: log, then rows and state
//   Wiped -------------------> an empty replica, with the promise of the old
//   one
void Shard::OnVoid() {
  if (!bootstrap_.RequestWipe()) return;
  LogWarning(
      "shard %d goes on without what this server has of it, up to record %d: "
      "that is deleted, and comes anew from its primary",
      options_.id, appended());
  flush_.CancelSweep();
  WipeWhenQuiet();
}

// A flush under way would bring rows back.
void Shard::WipeWhenQuiet() {
  if (flush_.flushes_in_flight() > 0 || !bootstrap_.BeginWipe()) return;
  options_.port->Wipe();
}

void Shard::Wiped() {
  PARAMO_CHECK(ReplaceState(nullptr, {}).ok());
  bootstrap_.Complete();
  RestoredReplica promised;
  promised.promise = replica_->promise();
  replica_ = MakeReplica();
  replica_->Restore(std::move(promised));
  ApplyView(std::shared_ptr(view_));
}

std::unique_ptr<Replica> Shard::MakeReplica() {
  return std::make_unique<Replica>(
      Replica::Options{.shard = options_.id,
                       .self = options_.self,
                       .signs = options_.peer_signs},
      *this, *options_.port);
}

}  // namespace paramo
