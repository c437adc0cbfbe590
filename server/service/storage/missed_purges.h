// Purges the tables that were erased while this data directory did not run, as
// when it was restored from a backup. See docs/internals/storage.md.
#pragma once

#include <cstdint>
#include <memory>
#include <set>

#include "absl/status/status.h"
#include "common/base/ids.h"
#include "common/base/periodic_thread.h"
#include "common/transport/client/state_watch.h"
#include "server/service/storage/purge_service.h"

namespace paramo {

class MetaStore;

// The tables stay noted in the metadata until their purge has succeeded. The
// arguments outlive this object. Threads: one, besides the one that it owns.
class MissedPurges {
 public:
  MissedPurges(MetaStore& meta, PurgeService& purges, const StateWatch& watch);
  ~MissedPurges();

  // Call it once, with the state that the directory knew last and the first one
  // that the server receives, before that is stored.
  // Errors: those of MetaStore
  absl::Status Start(const v1::ClusterState& last,
                     const v1::ClusterState& first);

 private:
  absl::Duration Step();

  MetaStore& meta_;
  PurgeService& purges_;
  const StateWatch& watch_;
  // Used by thread_, once it runs.
  std::set<TableId> tables_;
  std::unique_ptr<v1::PurgeRequest> request_;  // of the first table
  PeriodicThread thread_;
};

}  // namespace paramo
