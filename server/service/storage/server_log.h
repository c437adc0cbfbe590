// The server's log between its two sides: shards append to it on their strands
// (replica_port.h), and hear on their strands how far it has got.
//
//   strand: Append --> Log (batches, a writer and a syncer thread)
//   strand: OnLogged <-- a few threads of ours <-- the log: OnLogged
//
// The hand-over keeps the writer writing: what a report sets off is a shard's
// work. Most pushes do not wait for it (server/log/buffer.h), so a shard that
// expects no report collects its reports at its next tick.
#pragma once

#include <atomic>
#include <deque>
#include <functional>
#include <memory>
#include <thread>
#include <vector>

#include "absl/container/inlined_vector.h"
#include "absl/status/status.h"
#include "absl/types/span.h"
#include "common/base/mutex.h"
#include "server/log/log.h"

namespace paramo {

class Replica;
class Shard;

// Owned by the server: made with the log, started when the shards are
// loaded, stopped after the last append. Threads: any.
class ServerLog final : public LogListener {
 public:
  // `on_failed` is called once, from any thread: nothing is logged any more.
  ServerLog(std::unique_ptr<Log> log, int threads,
            std::function<void(absl::Status)> on_failed);
  ~ServerLog() override;

  // What the log held when it was opened; until TakeRecovery.
  const LogRecovery& recovery() const { return *recovery_; }
  std::unique_ptr<LogRecovery> TakeRecovery() { return std::move(recovery_); }
  Log& log() { return *log_; }

  void Start(std::vector<Shard*> shards);

  // These three run on the shard's strand. Between Expect and StopExpecting,
  // the shard gets each report at once. Tell hands over the others.
  void Expect(ShardId shard);
  void StopExpecting(ShardId shard);
  void Tell(ShardId shard, Replica& replica, absl::Duration now);

  // Blocks until everything appended so far is on disk.
  absl::Status Sync() { return log_->SyncAppended(); }
  // The same; and all that the log has reported of `shard` is on its strand, so
  // that what is posted there now comes behind it.
  absl::Status SyncAndTell(ShardId shard);
  // Writes, syncs and tells the shards everything, then ends the threads.
  absl::Status Stop();

  LogStats Stats() const { return log_->Stats(); }
  // Why nothing is logged any more; OK while it is.
  absl::Status failure() const;

  void OnLogged(absl::Span<const LogProgress> progress,
                Durability level) override;
  void OnLogFailed(const absl::Status& status) override;

 private:
  // What a shard has not been told yet, in the log's order.
  struct Progress {
    Lsn lsn;
    Durability level;
  };
  using Reports = absl::InlinedVector<Progress, 2>;
  struct News {
    Reports reports;
    bool queued = false;  // in ready_
  };

  void Queue(ShardId shard) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void RunTeller();
  bool TellNext();
  void PostTell(ShardId shard);

  const std::function<void(absl::Status)> on_failed_;
  const int threads_;
  std::unique_ptr<Log> log_;
  std::unique_ptr<LogRecovery> recovery_;
  std::vector<Shard*> shards_;  // fixed by Start
  std::vector<std::thread> tellers_;
  // By shard. Relaxed: Expect takes mu_ after it sets a flag, and OnLogged
  // reads the flag under mu_, so one of the two queues the shard.
  std::vector<std::atomic<bool>> expected_;

  mutable Mutex mu_;
  CondVar wake_;
  std::vector<News> news_ ABSL_GUARDED_BY(mu_);     // by shard
  std::deque<ShardId> ready_ ABSL_GUARDED_BY(mu_);  // those to be told
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
  absl::Status failure_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
