// Fills the shards of a starting server from its store and its log.
#pragma once

#include <cstddef>
#include <memory>
#include <set>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "common/clock/clock.h"
#include "server/service/peers/replica_io.h"
#include "server/service/startup/log_replayer.h"
#include "server/service/startup/startup_damage.h"
#include "server/service/startup/startup_progress.h"
#include "server/service/startup/stored_rows.h"
#include "server/service/storage/server_log.h"
#include "server/shard/cluster_view.h"
#include "server/shard/shard.h"
#include "server/store/meta_store.h"

namespace paramo {

// Call Load, WipeVoid and StartReplay once each, in this order.
//
// Owned by the shard host, and outlives its shards. Threads: one at a time,
// except for damage().
class ShardStartup {
 public:
  using Shards = std::vector<std::unique_ptr<Shard>>;

  // `stored`: what the store had at the start.
  ShardStartup(std::vector<StoredShard> stored, MetaStore& meta,
               const Clock& clock);

  // ---- Before Load ----------------------------------------------------------

  // Reports the replay to `progress`, which outlives this object.
  void ReportTo(StartupProgress& progress) { progress_ = &progress; }
  // Per shard, the last record that the store needs no more, as of the last
  // run. For opening the log.
  absl::flat_hash_map<ShardId, Lsn> StoredLsns() const;
  // Whether every table of the last run had its pushes at least `logged`, so
  // that the log holds all that was acknowledged. True for a new server.
  bool LogHoldsEverything() const;
  // Whether it has all of every record that the store does not make up for.
  bool IsLoggedInFull(const LogRecovery& recovery) const;
  // Load it before the shards.
  StartupDamage& damage() { return damage_; }

  // ---- Starting -------------------------------------------------------------

  // Restores all shards, several at a time, except for the part of a long log
  // that is replayed in the background. `log` outlives the replay.
  // Errors: DATA_LOSS and others of the store
  absl::Status Load(const Shards& shards, const ClusterView& view,
                    const ReplicaId& self, ServerLog& log);
  // Deletes the copies that begin empty. Errors: of the store
  absl::Status WipeVoid(ReplicaIo& io) const;
  void StartReplay(size_t shard_count);
  // Abandons a replay, if there is one.
  void StopReplay();

  // ---- After Load -----------------------------------------------------------

  // The shards that have an entry in LoadIncompleteNotes.
  const std::set<ShardId>& noted() const { return noted_; }
  // Whether the shard's rows are lost, and no replica has taken over yet.
  bool IsLost(ShardId shard) const { return lost_.contains(shard); }
  // Returns true, once, when a lost copy must be deleted under `config`.
  bool SettleLost(ShardId shard, const ShardConfig& config,
                  const ReplicaId& self);

 private:
  absl::Status FindVoid(const ClusterView& view, const ReplicaId& self);
  absl::StatusOr<std::vector<Shard::Stored>> PrepareReplay(
      const Shards& shards, const LogRecovery& recovery, ServerLog& log);
  absl::Status LoadShard(Shard& shard, StoredShard read,
                         const LogRecovery& recovery,
                         Shard::Stored stored) const;
  std::vector<const v1::ShardState*> StoredStates() const;

  std::vector<StoredShard> stored_;  // until Load
  MetaStore& meta_;
  const Clock& clock_;
  StartupDamage damage_{meta_};
  std::set<ShardId> anew_;  // what the store and the log had of them is void
  std::set<ShardId> lost_;  // likewise, but none has taken over yet
  std::set<ShardId> noted_;
  StartupProgress unreported_;
  StartupProgress* progress_ = &unreported_;
  std::unique_ptr<LogReplayer> replayer_;
};

}  // namespace paramo
