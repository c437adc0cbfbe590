// Disk work of replicas that must not hold a strand: promises to the metadata
// store, reading the log for a peer, evicted rows from the store.
#pragma once

#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <thread>
#include <vector>

#include "common/base/mutex.h"
#include "common/base/worker_pool.h"
#include "common/clock/cpu_share.h"
#include "server/replication/config.h"
#include "server/service/peers/checkpoint_sender.h"
#include "server/service/peers/checkpoint_taker.h"
#include "server/service/peers/peer_links.h"
#include "server/service/storage/server_log.h"
#include "server/shard/counters.h"
#include "server/store/meta_store.h"
#include "server/store/row_fetch.h"

namespace paramo {

class Shard;

// Owned by the server; started with the shards, stopped before they go.
// Threads: any may ask; one of its own works, "replica-io", and a few read
// rows, "row-fetch".
class ReplicaIo {
 public:
  struct Options {
    ShardCounters* counters = nullptr;     // may be null
    health::Troubles* troubles = nullptr;  // may be null
    RebuildLimiter* rebuilds = nullptr;    // may be null
    CopyMeter* copies = nullptr;           // may be null
    size_t checkpoint_buffer_bytes = size_t{64} << 20;
    int checkpoint_threads = 1;
    std::function<absl::Status()> check_disk = absl::OkStatus;
    HasDiskRoom may_copy = nullptr;
  };

  // `on_failed`: a promise could not be stored, or a shard not be wiped; the
  // server must not go on.
  ReplicaIo(MetaStore& meta, RowStore& rows, ServerLog& log, PeerLinks& links,
            std::function<void(absl::Status)> on_failed, Options options);
  ~ReplicaIo();
  ReplicaIo(const ReplicaIo&) = delete;
  ReplicaIo& operator=(const ReplicaIo&) = delete;

  // The promise of a shard as saved last; an empty one if none was.
  static absl::StatusOr<Promise> LoadPromise(const MetaStore& meta,
                                             ShardId shard);

  // What became of the shard's replica here, if it was not made anew since.
  enum class Ending { kNone, kStopped, kRowsLost, kLeftover };
  static absl::StatusOr<Ending> HowEnded(const MetaStore& meta, ShardId shard);
  static absl::Status NoteRowsLost(MetaStore& meta,
                                   const std::vector<ShardId>& shards);
  static absl::Status ForgetEnding(MetaStore& meta, ShardId shard);
  // The shards whose ending is kStopped or kRowsLost.
  static absl::StatusOr<std::set<ShardId>> EndedShards(const MetaStore& meta);

  void Start(std::vector<Shard*> shards);
  void Stop();

  // OnPromiseSaved follows; promises that come together share a sync.
  void SavePromise(ShardId shard, const Promise& promise);
  void NoteStopped(ShardId shard);
  // Shard::Wiped follows.
  void Wipe(ShardId shard, bool leftover = false);
  // The same at once, before Start; the log has been started.
  absl::Status WipeNow(ShardId shard, bool leftover = false);
  // On the shard's strand, as is the next. OnLogRead or OnLogCut follows.
  void ReadLog(ShardId shard, const ReplicaId& peer, Lsn from,
               size_t bytes_max);
  // OnCheckpointSent or OnCheckpointFailed follows.
  void SendCheckpoint(ShardId shard, const ReplicaId& learner);
  // `done` is called on another thread; not when it has been stopped meanwhile.
  void FetchRows(ShardId shard, ColdTables rows,
                 std::function<void(FetchedRows)> done);
  void ReadStore(std::function<void()> read) { scanners_.Run(std::move(read)); }
  CpuShare& deletion_share() { return deletion_share_; }

  // A part has come for one of our shards; `done` is called when it is stored.
  void TakeCheckpoint(std::string part, std::function<void(absl::Status)> done);

 private:
  void Run();
  void Post(std::function<void()> job);
  absl::Status RetryWhileDiskFull(absl::FunctionRef<absl::Status()> write);
  void SavePromises(const std::map<ShardId, Promise>& promises);

  MetaStore& meta_;
  RowStore& rows_;
  ServerLog& log_;
  ShardCounters* const counters_;
  const CopyMeter* const copies_;
  CheckpointSender sender_;
  CheckpointTaker taker_;  // of the thread
  const std::function<void(absl::Status)> on_failed_;
  std::vector<Shard*> shards_;  // fixed by Start
  std::thread thread_;
  WorkerPool readers_;
  WorkerPool scanners_;  // their long reads must not delay a fetch
  CpuShare deletion_share_;

  Mutex mu_;
  CondVar wake_;
  std::map<ShardId, Promise> promises_ ABSL_GUARDED_BY(mu_);  // the newest
  std::deque<std::function<void()>> jobs_ ABSL_GUARDED_BY(mu_);
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
};

}  // namespace paramo
