// Damage that a running server finds in its row files: logs it, and decides
// what readers and the coordinator are told.
//
//   a run of a table that is in memory  the next sweep writes the table again
//   a run with evicted rows             the replica is copied anew (rule 3.13)
//   run lists and shard states          the server restarts, which rebuilds the
//                                       store
#pragma once

#include <functional>
#include <memory>
#include <set>
#include <string>

#include "absl/status/status.h"
#include "common/base/mutex.h"
#include "server/service/storage/damage.h"
#include "server/shard/cluster_view.h"
#include "server/store/row_store.h"

namespace paramo {

// Owned by the server; outlives the readers of the store. Threads: any.
class RowDamage {
 public:
  // Becomes the damage handler of `rows`. `restart` is called at most once,
  // when the store needs it and every shard here has an intact replica
  // elsewhere. It must not block.
  RowDamage(RowStore& rows, std::function<void(const absl::Status&)> restart);

  // The store cannot be written or opened again because of `cause`.
  void OnStoreDamaged(const absl::Status& cause);
  bool store_damaged() const;

  void OnView(std::shared_ptr<const ClusterView> view, const ReplicaId& self);

  // The damaged replicas that a configuration names. Call it periodically: it
  // also logs the end of the damage.
  Damage Poll();

 private:
  absl::Status OnRunDamaged(ShardId shard, const std::string& path,
                            const absl::Status& cause);
  bool IsNamed(ShardId shard) const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool IsReported(uint32_t server, ShardId shard) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  bool HasIntactPeer(ShardId shard, bool running) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void RestartIfSafe() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  const RowStore& rows_;

  mutable Mutex mu_;
  std::function<void(const absl::Status&)> restart_ ABSL_GUARDED_BY(mu_);
  std::shared_ptr<const ClusterView> view_ ABSL_GUARDED_BY(mu_);  // or null
  ReplicaId self_ ABSL_GUARDED_BY(mu_);
  std::set<std::string> logged_paths_ ABSL_GUARDED_BY(mu_);
  std::string run_cause_ ABSL_GUARDED_BY(mu_);  // empty once all is repaired
  bool awaits_repair_ ABSL_GUARDED_BY(mu_) = false;  // of a replica in use
  absl::Status store_cause_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
