// Sends checkpoints of shards to learners that the log does not reach.
#pragma once

#include <atomic>
#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <utility>

#include "common/base/mutex.h"
#include "common/base/worker_pool.h"
#include "common/health/troubles.h"
#include "server/replication/config.h"
#include "server/service/peers/copy_meter.h"
#include "server/service/peers/peer_links.h"
#include "server/service/peers/rebuild_limiter.h"

namespace paramo {

class Shard;

// Copies several shards at a time to each server. A checkpoint starts from
// the shard's state when its turn comes, so the primary keeps only the log of
// that one copy. Threads: any.
class CheckpointSender {
 public:
  // `troubles` is told of copies that keep failing, `limiter` sets their pace,
  // and `meter` counts their bytes. All may be null. A server gets `copies_max`
  // copies at a time, and at least four.
  explicit CheckpointSender(PeerLinks& links,
                            health::Troubles* troubles = nullptr,
                            RebuildLimiter* limiter = nullptr,
                            CopyMeter* meter = nullptr, int copies_max = 1)
      : links_(links),
        troubles_(troubles),
        limiter_(limiter),
        meter_(meter),
        copies_max_(copies_max) {}
  ~CheckpointSender() { Stop(); }

  // On the shard's strand. The replica's OnCheckpointSent or OnCheckpointFailed
  // follows, unless it no longer waits for the checkpoint.
  void Send(Shard& shard, const ReplicaId& learner);

  // Abandons all copies. The shards must still be running.
  void Stop();

 private:
  using CopyId = std::pair<const Shard*, ReplicaId>;

  void Run(Shard& shard, const ReplicaId& learner);

  PeerLinks& links_;
  health::Troubles* const troubles_;
  RebuildLimiter* const limiter_;
  CopyMeter* const meter_;
  const int copies_max_;
  std::atomic<bool> stopping_{false};  // written under mu_; copies poll it

  Mutex mu_;
  CondVar wake_;
  std::map<uint32_t, std::unique_ptr<WorkerPool>> pools_ ABSL_GUARDED_BY(mu_);
  std::set<CopyId> running_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
