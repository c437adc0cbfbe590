// Applies the committed part of a recovered log in bounded memory.
//
//   reader thread --> a queue per shard --> worker threads --> Shard::Replay
//        ^-------- waits while too many bytes are unapplied --------'
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <thread>
#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "server/log/recovery_reader.h"
#include "server/service/startup/replay_plan.h"
#include "server/service/startup/startup_progress.h"
#include "server/shard/shard.h"

namespace paramo {

// A shard has one chunk of records at a time. If it must wait for evicted rows
// or for the store, the workers go on with other shards. Each shard starts to
// serve as soon as its own records are applied.
//
// Life: create it before the log starts; Add each shard that streams and
// restore the shard with the result; Open; Start; Stop before the log stops.
// Destroy it after the shards have become idle. Threads: one caller.
class LogReplayer {
 public:
  // `progress` outlives the replayer, which clears it at the end. `on_failed`
  // is called at most once, from any thread; the replay has then ended.
  LogReplayer(StartupProgress& progress,
              std::function<void(absl::Status)> on_failed);
  ~LogReplayer() { Stop(); }

  ShardReplay Add(Shard& shard, ShardReplayPlan plan);
  // Opens the log's segments. Call it after the last Add, before the log
  // starts.
  void Open(const LogRecovery& recovery);
  // Starts the threads. `shard_count` includes shards with nothing to replay.
  void Start(size_t shard_count, int threads);
  // Abandons the replay. The remaining records stay in the log.
  void Stop();

 private:
  // The records on their way to one shard.
  struct ShardFeed {
    Shard* shard = nullptr;
    ShardReplayPlan plan;
    bool applying = false;  // the shard has a chunk; used on its strand only
    // Guarded by mu_.
    std::deque<Record> queued;
    size_t taken_bytes = 0;  // of the chunk that has left the queue
    Lsn given = 0;           // the last record that has left the queue
    bool scheduled = false;  // in runnable_, or a worker or the shard has it
  };

  void RunReader();
  absl::Status ReadAll();
  bool Enqueue(std::vector<Record> records);
  void RunWorker();
  std::vector<Record> TakeChunk(ShardFeed& feed)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Apply(ShardFeed& feed, std::vector<Record> chunk);
  void Finish(ShardFeed& feed);
  void OnIdle(ShardFeed& feed);
  void Schedule(ShardFeed& feed) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Report() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Fail(const absl::Status& status);

  StartupProgress& progress_;
  const std::function<void(absl::Status)> on_failed_;

  // Fixed by Start.
  std::map<ShardId, ShardFeed> feeds_;
  size_t shard_count_ = 0;
  uint64_t total_bytes_ = 0;
  absl::Duration started_;
  std::unique_ptr<LogRecoveryReader> reader_;  // the reader thread's
  std::vector<std::thread> threads_;

  Mutex mu_;
  CondVar room_;  // for the reader
  CondVar work_;  // for the workers
  std::deque<ShardFeed*> runnable_ ABSL_GUARDED_BY(mu_);
  size_t unapplied_bytes_ ABSL_GUARDED_BY(mu_) = 0;
  uint64_t read_bytes_ ABSL_GUARDED_BY(mu_) = 0;
  size_t unfinished_ ABSL_GUARDED_BY(mu_) = 0;  // feeds
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
};

}  // namespace paramo
