// Copies a shard to a replica that the log does not reach. A checkpoint has the
// non-row state as of some lsn L, and then every row as of L or later. The log
// continues after L, and a row's own lsn tells which records it contains.
//
//   primary                 learner
//   Begin: state of L ----> BeginInstall: no flush is in flight
//   a TableScan per table -> staged runs, which no reader sees
//   End ------------------> ConfirmInstall, the store's last write, Install
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <utility>
#include <vector>

#include "server/shard/replicated_state.h"
#include "server/shard/rows/flush_progress.h"
#include "server/shard/shard_port.h"

namespace paramo {

// Owns the counts of one shard's outgoing checkpoints, and the progress of an
// incoming one or of a wipe. It lives as long as its shard. The service moves
// the bytes (server/service/peers). Threads: the shard's strand.
class CheckpointTransfer {
 public:
  using Tables = ReplicatedState::Tables;

  struct Options {
    ShardId shard;
    const Clock& clock;
    ShardPort& port;
    const ReplicatedState& state;
    FlushProgress& flush;
    std::function<Replica&()> replica;  // a wipe replaces the object
    // Replaces `state`, and resets everything that refers to its tables.
    std::function<absl::Status(const v1::ShardState*, Tables)> replace_state;
    std::function<void()> on_change;  // an installation has begun or ended
  };
  explicit CheckpointTransfer(Options options) : options_(std::move(options)) {}

  // On a primary, each Queue is followed by one Begin and one End.
  struct Checkpoint {
    Lsn lsn = 0;
    std::string state;                                 // as of lsn
    std::vector<std::pair<TableId, uint32_t>> tables;  // with admit_after
  };
  void Queue() { ++queued_; }
  Checkpoint Begin();
  void End() { --running_; }
  // A queued checkpoint needs no log, because it starts from a later state.
  bool only_queued() const { return queued_ > 0 && running_ == 0; }
  // Whether `peer` should get a checkpoint instead of `log_bytes` of records.
  bool IsCheaper(const ReplicaId& peer, uint64_t log_bytes) const;
  // The most bytes of records that are cheaper than a checkpoint of this size.
  static uint64_t LogBytesMax(uint64_t shard_bytes);

  // Whether this replica is a learner in the term of a checkpoint of `epoch`.
  bool Accepts(HistoryId history, Epoch epoch) const;
  // False while the disk is full and no checkpoint is arriving.
  bool MayInstall() const;
  // From BeginInstall until Install or AbortInstall nothing is flushed.
  absl::Status BeginInstall(HistoryId history, Epoch epoch);
  // The bytes of the incoming checkpoint that are on the disk.
  void SetStagedBytes(uint64_t bytes) { staged_bytes_ = bytes; }
  uint64_t staged_bytes() const { return installing() ? staged_bytes_ : 0; }
  // Precedes the store's last write, which replaces the replica's own rows and
  // state. If Install then fails, the replica stops.
  absl::Status ConfirmInstall(const v1::ShardState& state);
  void AbortInstall();
  absl::Status Install(const v1::ShardState& state, Tables tables);

  // Deletes this replica's data, which must not be used again (rule 3.10):
  //   RequestWipe -> flushes end -> ShardPort::Wipe -> FinishWipe
  void RequestWipe();
  // The same with ShardPort::WipeLeftover (rule 3.17).
  void RequestLeftoverWipe();
  // Must be called when a flush ends during a wipe.
  void WipeWhenQuiet();
  void FinishWipe();

  bool installing() const { return phase_ == Phase::kInstalling; }
  bool wiping() const { return phase_ >= Phase::kWipePending; }
  bool may_flush() const { return phase_ == Phase::kIdle; }
  // The store was damaged, and no checkpoint or wipe has replaced it since.
  bool rows_lost() const { return rows_lost_; }
  void LoseRows() { rows_lost_ = true; }

 private:
  // kIdle <-> kInstalling; either -> kWipePending -> kWiping -> kIdle
  enum class Phase { kIdle, kInstalling, kWipePending, kWiping };

  Replica& replica() const { return options_.replica(); }

  const Options options_;
  Phase phase_ = Phase::kIdle;
  bool rows_lost_ = false;
  bool wipes_leftover_ = false;
  uint64_t staged_bytes_ = 0;
  int queued_ = 0;
  int running_ = 0;
};

}  // namespace paramo
