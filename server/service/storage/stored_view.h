// The copy of the cluster state in a server's metadata.
#pragma once

#include <atomic>
#include <cstdint>
#include <memory>
#include <set>
#include <vector>

#include "absl/status/status.h"
#include "common/base/ids.h"
#include "common/base/mutex.h"
#include "server/shard/cluster_view.h"
#include "server/store/meta_store.h"

namespace paramo {

// The copy also lists the tables that have vanished from the cluster state,
// until their rows are deleted. That covers a drop while the server was down.
//
// Owned by the shard host. Threads: any.
class StoredView {
 public:
  explicit StoredView(MetaStore& meta) : meta_(meta) {}

  // A full disk is no error, because the server keeps serving pulls.
  // Errors: the others of the store
  absl::Status Store(std::shared_ptr<const ClusterView> view);
  // Tries again if the newest view is not stored.
  void RetryStore();

  // The newest version that is durable. The coordinator refuses a restarted
  // server that lacks a version which it has reported as in force. Never waits.
  uint64_t version() const { return version_.load(); }

  std::vector<TableId> ListVanished() const;
  // The rows of these vanished tables are deleted. Errors: of the store
  absl::Status ForgetTables(const std::set<TableId>& ids);

 private:
  absl::Status Write(std::shared_ptr<const ClusterView> view)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  MetaStore& meta_;

  mutable Mutex mu_;  // also of what meta_ has under kLastStateKey
  std::vector<TableId> vanished_ ABSL_GUARDED_BY(mu_);
  // The newest view if its write has failed; else null.
  std::shared_ptr<const ClusterView> unstored_ ABSL_GUARDED_BY(mu_);
  std::atomic<uint64_t> version_{0};  // sequentially consistent
};

}  // namespace paramo
