// Follows an alias, and decides when the replica switches versions:
//
//   alias moves -> load -> every shard has loaded it -> switch
//
// A later promotion does not interrupt these steps, or a publisher that is
// faster than loading would prevent every switch. A rollback does.
//
// Replicas need not switch together, because a forwarded request names its
// version, and the previous version stays loaded.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <vector>

#include "common/base/mutex.h"
#include "common/base/periodic_thread.h"
#include "common/versions/registry.h"
#include "server/serving/peer_watch.h"
#include "server/serving/version_pool.h"

namespace paramo::serving {

struct FollowerOptions {
  std::string reference;  // an alias, "latest" or a number
  absl::Duration poll_interval;
};

// Owns the thread that polls the registry. Threads: any.
class Follower {
 public:
  Follower(const versions::Registry& registry, VersionPool& pool,
           PeerWatch& peers, FollowerOptions options, const Clock& clock,
           MetricsRegistry& metrics);

  // Starts the thread, which calls `on_switch` after each switch.
  void Start(std::function<void()> on_switch);
  void Stop() { thread_.Stop(); }

  struct Wanted {
    uint64_t number = 0;
    uint64_t snapshot_id = 0;
  };
  // Returns the version of the alias at the last poll.
  Wanted wanted() const;
  // Returns why the replica is not ready, cannot follow, or lacks a working
  // group. Loading the next version is not a problem.
  absl::Status problem() const;

 private:
  // Returns the pause before the next step.
  absl::Duration Step();
  absl::Status Poll();
  void ChooseTarget();
  void SetTarget(uint64_t number);
  // Lets shards that have loaded different versions meet at the newest one.
  bool TryJoinPeers();
  // Returns whether the alias was rolled back from this version.
  bool IsWithdrawn(uint64_t number) const;
  absl::Status Advance();
  // Finds a first version, which need not be the wanted one.
  absl::Status AdvanceStartup();
  // Calls VersionPool::Prepare, and repeats its error until a load succeeds.
  absl::StatusOr<VersionPtr> Prepare(uint64_t number);
  void Switch(uint64_t number);
  void WatchPeers();
  void Report(const absl::Status& problem);

  const versions::Registry& registry_;
  VersionPool& pool_;
  PeerWatch& peers_;
  const FollowerOptions options_;
  const Clock& clock_;
  Gauge& version_gauge_;
  Gauge& wanted_gauge_;

  // Used by thread_ only.
  std::function<void()> on_switch_;
  absl::Duration next_poll_;
  absl::Duration next_survey_;
  absl::Status polled_;
  versions::VersionList list_;
  versions::Version wanted_;
  uint64_t target_ = 0;            // of the next switch: wanted_, or older
  std::vector<uint64_t> earlier_;  // the alias's versions, oldest first
  uint64_t stand_in_ = 0;          // to start with, instead of target_
  std::map<uint64_t, absl::Status> failures_;
  absl::Duration target_since_;
  absl::Duration loaded_since_;
  absl::Status group_problem_;
  bool lacked_shard_ = false;  // at the last survey
  absl::Status flag_mismatch_;
  absl::Duration flag_mismatch_since_;

  mutable Mutex mu_;
  absl::Status problem_ ABSL_GUARDED_BY(mu_);
  Wanted reported_ ABSL_GUARDED_BY(mu_);
  PeriodicThread thread_;
};

}  // namespace paramo::serving
