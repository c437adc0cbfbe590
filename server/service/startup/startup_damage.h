// The shards for which a starting server has found files missing, outdated or
// damaged. The finding is kept in `meta/`, because starting replaces those
// files, and the next start would take the shards for intact.
#pragma once

#include <array>
#include <cstdint>
#include <set>
#include <string>

#include "absl/status/status.h"
#include "common/base/mutex.h"
#include "server/service/storage/damage.h"
#include "server/shard/cluster_view.h"
#include "server/store/meta_store.h"

namespace paramo {

// A shard counts as damaged for as long as an earlier incarnation of this
// server is in its in-sync set. That ends when another replica takes over, or
// when an operator accepts the loss. Owned by the shard host. Threads: any.
class StartupDamage {
 public:
  enum class Kind {
    kLog,   // records may be missing; the replica can catch up from its rows
    kRows,  // its rows cannot be trusted; it needs a copy
  };

  // Adds to the stored note. Errors: of the store
  static absl::Status Note(MetaStore& meta, Kind kind, Damage damage);
  // All ids below `count`, or all that a cluster can have if that is 0.
  static std::set<ShardId> AllShards(uint32_t count);

  explicit StartupDamage(MetaStore& meta) : meta_(meta) {}

  // Reads the notes, and those of replicas that have stopped.
  // Errors: of the store
  absl::Status Load();

  bool Has(Kind kind, ShardId shard) const;
  Damage Get() const;

  // Forgets the shards that no longer count. Call it before they adopt `view`.
  void Settle(const ClusterView& view, const ReplicaId& self);

 private:
  void LogWhatWaits(const ClusterView& view, const ReplicaId& self) const;

  MetaStore& meta_;

  mutable Mutex mu_;
  std::array<Damage, 2> noted_ ABSL_GUARDED_BY(mu_);  // by kind
  Damage stopped_ ABSL_GUARDED_BY(mu_);

  // Of the thread that calls Settle.
  bool logged_ = false;
  bool unsaved_ = false;
};

}  // namespace paramo
