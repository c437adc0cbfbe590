// Takes checkpoints of shards from their primaries, part by part.
#pragma once

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <functional>
#include <map>
#include <memory>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/base/worker_pool.h"
#include "server/store/row_store.h"

namespace paramo {

namespace v1 {
class CheckpointPart;
}  // namespace v1

class Shard;

// Rows are gathered into large files that no reader sees. After the last part,
// new tables are loaded from these files, which then replace the shard's stored
// rows and state in one write. A shard has one checkpoint at a time, the
// newest.
//
// Threads: one caller, the server's replica-io. Files are written and loaded
// on internal threads, for several shards at once.
class CheckpointTaker {
 public:
  using Done = std::function<void(absl::Status)>;

  struct Options {
    RowStore* rows = nullptr;
    // Rows that wait in memory, of every four checkpoints.
    size_t buffer_bytes = size_t{64} << 20;
    // Runs its argument on the caller's thread, later.
    std::function<void(std::function<void()>)> post;
    // Fails while the disk is full.
    std::function<absl::Status()> check_disk;
    // Precedes the write that replaces the shard.
    std::function<absl::Status()> before_install;
    // Checkpoints written at once (at least four), and tables loaded at once.
    int threads = 1;
    // A checkpoint waits for this, and fails rather than fill the disk.
    HasDiskRoom may_copy = nullptr;
  };

  explicit CheckpointTaker(Options options);
  ~CheckpointTaker();

  // Calls `done` once, unless the server stops. After an error the sender must
  // start again.
  void Take(Shard& shard, v1::CheckpointPart part, const Done& done);

  // Discards the shard's incoming checkpoint.
  void Forget(ShardId shard);

  // The shard has another configuration. Its checkpoint is abandoned if the
  // term is over or the replica is no longer a learner.
  void OnConfigured(Shard& shard);

  // Abandons the checkpoints whose senders have given up or died, so that their
  // shards flush and apply again. Call it every kTickPeriod while busy().
  static constexpr absl::Duration kTickPeriod = absl::Seconds(1);
  void Tick();
  bool busy() const { return !incoming_.empty(); }

  void Stop();

 private:
  struct Incoming;

  absl::Status Begin(Shard& shard, const v1::CheckpointPart& part);
  static absl::Status AddRows(Incoming& incoming, v1::CheckpointPart& part);
  bool ShouldWrite(const Incoming& incoming) const;
  absl::Status Write(Shard& shard, Incoming& incoming, bool last);
  absl::Status Stage(Incoming& incoming);
  absl::Status AwaitRoom(uint64_t bytes, SpaceClaims::Claim& space) const;
  absl::Status Load(const Shard& shard, Incoming& incoming);
  absl::Status Install(Shard& shard, Incoming& incoming);
  void Abandon(Shard& shard);
  absl::Status Abort(Shard& shard, absl::Status why);

  const Options options_;
  std::map<ShardId, std::shared_ptr<Incoming>> incoming_;
  std::atomic<bool> stopping_{false};  // relaxed: a load only polls it
  std::atomic<int> loading_{0};        // checkpoints; sequentially consistent
  const size_t writers_max_ = std::max(4, options_.threads);
  WorkerPool writers_{"checkpoint-take", writers_max_};
};

}  // namespace paramo
