// A server's data: its directory, stores and log, and the shards over them.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>

#include "absl/status/status.h"
#include "common/clock/clock.h"
#include "common/health/troubles.h"
#include "common/mem/budget.h"
#include "server/service/peers/rebuild_limiter.h"
#include "server/service/peers/replica_io.h"
#include "server/service/requests/push_pacer.h"
#include "server/service/server.h"
#include "server/service/shard_host.h"
#include "server/service/startup/file_proof.h"
#include "server/service/startup/mark_copies.h"
#include "server/service/startup/startup_progress.h"
#include "server/service/storage/row_damage.h"
#include "server/service/storage/server_log.h"
#include "server/service/storage/storage_monitor.h"
#include "server/service/storage/storage_reporter.h"
#include "server/store/disk/data_dir.h"
#include "server/store/disk/disk_guard.h"
#include "server/store/disk/scrubber.h"
#include "server/store/runs/merger.h"
#include "server/store/write_behind.h"

namespace paramo {

// Life: Open, then Adopt once the server has registered, then Close. Threads:
// one for these three; the accessors may be called from any.
class ServerStorage {
 public:
  // All referenced objects outlive the storage.
  struct Context {
    const ServerOptions& options;  // with derived sizes
    const Clock& clock;
    ShardCounters& counters;
    CopyMeter& copies;
    Budget& held;
    PeerLinks& links;
    ReportBoard& reports;
    PushPacer& pacer;
    health::Troubles& troubles;
    std::function<void()> beat_now;  // must not block
    std::function<void(absl::Status)> on_fatal;
  };

  explicit ServerStorage(Context context);

  // Reads the stores and, unless the directory is new, the log.
  absl::Status Open();
  // Records the server's identity, and creates the log of a new directory.
  absl::Status Adopt(uint64_t cluster_id, uint32_t server_id);
  // Stores every row, stops the peer links and marks the directory clean.
  absl::Status Close();

  // How far Open and the replay of the log have come. Usable at any time.
  StartupProgress& progress() { return progress_; }

  // The accessors below require this.
  bool is_open() const { return write_behind_ != nullptr; }

  const DataDir& data_dir() const { return *data_dir_; }
  MetaStore& meta() { return *meta_; }
  RowStore& rows() { return *rows_; }
  ShardHost& shards() { return *shards_; }
  WriteBehind& write_behind() { return *write_behind_; }
  const PushPacer& pacer() const { return context_.pacer; }
  RowMemory& row_memory() { return row_memory_; }
  const MissWatch& misses() const { return misses_; }
  const DiskWatch& disk_waits() const { return disk_waits_; }
  RebuildLimiter& rebuilds() { return rebuilds_; }
  // Null in a new directory until Adopt.
  ServerLog* log() { return log_.get(); }
  const DiskGuard* disk() const {
    return watched_disk_.load(std::memory_order_acquire);
  }
  StorageReporter* reporter() { return reporter_.get(); }
  ReplicaIo* replica_io() { return replica_io_.get(); }
  // See CoordinatorLink::Options.
  uint64_t continues() const { return continues_; }
  // See FileProof. Usable at any time.
  bool has_final_files() const { return file_proof_.holds(); }
  // See MeasureRowCapacity.
  uint64_t MeasureCapacity() const;
  // Brings the shards to `view`; see ShardHost::Apply.
  absl::Status Apply(std::shared_ptr<const ClusterView> view,
                     const ReplicaId& self);
  // The replicas that are damaged and not yet repaired.
  Damage damage();
  // Whether the operator has marked the directory as a restored copy.
  bool restored() const;
  // Removes that mark, once the directory has a current cluster state.
  void EndRestore();

 private:
  absl::Status OpenDataDir();
  bool AreFilesFinal(const LogRecovery& recovery) const;
  absl::Status NoteLogDamage(const LogRecovery& recovery, uint32_t shard_count);
  void OpenRoundFile();
  void StartWriteBehind();
  absl::Status StartWatching();
  bool MayWrite(uint64_t bytes) const;
  void ReportOutOfSpace() const;
  LogBudget::Options BudgetOptions() const;
  absl::Status OpenLog();
  absl::Status ProveIncarnation(const LogRecovery& recovery);

  const Context context_;
  const ServerOptions& options_;
  StartupProgress progress_;
  const MemoryPlan memory_plan_;
  MissWatch misses_;
  DiskWatch disk_waits_;
  RowMemory row_memory_;
  RebuildLimiter rebuilds_{context_.clock};
  std::unique_ptr<DataDir> data_dir_;
  std::unique_ptr<MetaStore> meta_;
  FileProof file_proof_;
  // Used by write-behind once the disk is watched, and until that stops.
  std::unique_ptr<MarkCopies> mark_copies_;
  std::unique_ptr<RowStore> rows_;
  std::unique_ptr<RowDamage> row_damage_;
  std::unique_ptr<DiskGuard> disk_;
  // Set with the log, while other threads run. Release and acquire.
  std::atomic<DiskGuard*> watched_disk_{nullptr};
  std::unique_ptr<RoundFile> round_file_;  // or null
  std::unique_ptr<RoundMemory> round_memory_;
  std::unique_ptr<ServerLog> log_;
  std::unique_ptr<ReplicaIo> replica_io_;
  std::unique_ptr<ShardHost> shards_;
  std::unique_ptr<WriteBehind> write_behind_;
  std::unique_ptr<Merger> merger_;
  std::unique_ptr<RowScrubber> scrubber_;  // or null
  std::unique_ptr<StorageMonitor> monitor_;
  std::unique_ptr<StorageReporter> reporter_;
  uint64_t continues_ = 0;
  // The log was read, and the incarnation lacks no acknowledged push.
  bool incarnation_proven_ = false;
};

}  // namespace paramo
