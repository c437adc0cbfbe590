// The shards of one server: made once, brought to every new cluster state, and
// their deadlines kept. ShardStartup fills them from the store and the log.
#pragma once

#include <atomic>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <thread>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "common/base/mutex.h"
#include "common/clock/calendar.h"
#include "common/clock/clock.h"
#include "server/service/control/position_reporter.h"
#include "server/service/control/shard_watch.h"
#include "server/service/peers/replica_port.h"
#include "server/service/startup/shard_startup.h"
#include "server/service/startup/stored_rows.h"
#include "server/service/storage/commit_hints.h"
#include "server/service/storage/copy_sizes.h"
#include "server/service/storage/leftover_copies.h"
#include "server/service/storage/server_log.h"
#include "server/service/storage/stored_view.h"
#include "server/service/ticks/tick_schedule.h"
#include "server/service/used_shards.h"
#include "server/shard/cluster_view.h"
#include "server/shard/counters.h"
#include "server/shard/shard.h"
#include "server/store/meta_store.h"
#include "server/store/row_store.h"

namespace paramo {

// Owned by the server. Threads: Apply from one thread (the coordinator link's);
// the others from any. One internal thread gives shards the time.
class ShardHost {
 public:
  // `on_in_force` is called when VersionInForce has grown; must not block.
  // `stored`: what the store had at the start.
  ShardHost(RowStore& rows, std::vector<StoredShard> stored, MetaStore& meta,
            const Clock& clock, ShardCounters& counters,
            std::function<void()> on_in_force);
  ~ShardHost();

  // Where records go, and what the log held when it was opened. Before the
  // first Apply; all of it outlives the shards.
  void SetWorld(ServerLog& log, const ReplicaWorld& world,
                RoundMemory& round_memory, RowMemory* row_memory = nullptr) {
    log_ = &log;
    round_memory_ = &round_memory;
    row_memory_ = row_memory;
    io_ = world.io;
    world_ = world;
  }

  // Whether a table of the newest view relies on flushes for its durability.
  bool has_unlogged_table() const {
    return has_unlogged_table_.load(std::memory_order_relaxed);
  }

  // The first Apply loads the shards with it.
  ShardStartup& startup() { return startup_; }

  // Brings every shard to `view`; the first time it makes them, and loads
  // those that this server holds. Returns when it is in force everywhere,
  // except on shards that are still replaying a long log in the background.
  // Errors: DATA_LOSS and others of the store; the shards are then not usable
  absl::Status Apply(std::shared_ptr<const ClusterView> view,
                     const ReplicaId& self);

  // Index = shard id; empty before the first Apply.
  const std::vector<Shard*>& shards() const {
    return *listed_.load(std::memory_order_acquire);
  }

  // See UsedShards. Complete for a view when its Apply has returned.
  std::vector<Shard*> used_shards() const { return used_.List(); }

  // Runs `read` on each shard's strand, in turn, and waits for it.
  void ForEachShard(const std::function<void(Shard&)>& read) const;

  // Per job, the highest round open on some shard here. Never waits.
  std::map<uint32_t, WorkerClock> OpenRounds() const {
    return round_board_.Snapshot();
  }

  ClosedSessions& closed_sessions() { return closed_sessions_; }

  // The newest cluster state that is stored, and in force on every shard. Never
  // waits.
  uint64_t VersionInForce() const;

  const CopySizes& copy_sizes() const { return copy_sizes_; }
  PositionReporter& positions() { return positions_; }
  StateConfirmation& confirmation() { return confirmation_; }
  Calendar& calendar() { return calendar_; }
  ShardWatch& watch() { return watch_; }
  PeerSigns& peer_signs() { return peer_signs_; }

  // The replicas that have stopped since the start.
  Damage Stopped() const;

  // Deletes the rows of tables that are no more, once no shard here needs them.
  // Called again and again, while nothing is being written to the store.
  // Returns whether there were such tables.
  bool DropVanishedTables();

  // From now on every shard refuses; what waits is answered. Abandons a replay.
  // Not concurrently with Apply.
  void StopServing();

 private:
  absl::Status MakeShards(const ClusterView& view, const ReplicaId& self);
  absl::Status ForgetTables(const std::set<TableId>& ids);
  void NotePeers(const v1::ClusterState& state);
  void StopBackgroundWork();
  void Tick();
  bool WaitForTick();
  TickSchedule::Demands TickDemands() const;
  bool NeedsCopy(const Shard& shard) const;
  void TickShard(Shard& shard, bool waiting);

  RowStore& rows_;
  MetaStore& meta_;
  ShardStartup startup_;  // outlives the shards
  StoredView stored_view_{meta_};
  UsedShards used_;
  CopySizes copy_sizes_;
  PositionReporter positions_;
  StateConfirmation confirmation_;
  std::unique_ptr<CommitHintWriter> hint_writer_;
  std::unique_ptr<LeftoverCopies> leftovers_;
  ServerLog* log_ = nullptr;
  ReplicaIo* io_ = nullptr;
  RoundMemory* round_memory_ = nullptr;
  RowMemory* row_memory_ = nullptr;
  ReplicaWorld world_;
  const Clock& clock_;
  Calendar calendar_{clock_};
  ShardCounters& counters_;
  const std::function<void()> on_in_force_;
  uint64_t told_version_ = 0;  // of the ticking thread
  std::atomic<bool> has_unlogged_table_{true};  // relaxed: a hint
  std::optional<TickSchedule> schedule_;  // made before shards() lists any
  std::atomic<int64_t> session_lease_ms_{0};  // relaxed: it only sets a period
  PeerSigns peer_signs_;
  ShardWatch watch_;
  std::atomic<size_t> parked_{0};  // shared by all shards
  RoundBoard round_board_;         // likewise
  ClosedSessions closed_sessions_;

  absl::Duration drop_again_at_ = -absl::InfiniteDuration();  // after a failure
  // An earlier result of VersionInForce. Sequentially consistent.
  mutable std::atomic<uint64_t> known_in_force_{0};

  Mutex mu_;
  CondVar wake_;
  std::vector<std::unique_ptr<ReplicaPort>> ports_;  // fixed by MakeShards
  std::vector<std::unique_ptr<Shard>> shards_;       // likewise
  std::vector<Shard*> pointers_;                     // likewise
  const std::vector<Shard*> none_;
  // MakeShards points this to `pointers_`, with release order.
  std::atomic<const std::vector<Shard*>*> listed_{&none_};
  bool has_new_view_ ABSL_GUARDED_BY(mu_) = false;
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;

  mutable Mutex stopped_mu_;  // taken on strands
  std::set<ShardId> stopped_ ABSL_GUARDED_BY(stopped_mu_);

  std::thread ticking_;
};

}  // namespace paramo
