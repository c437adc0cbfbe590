// Follows an alias, and decides when the replica switches versions:
//
//   alias moves -> load -> every shard has loaded it -> switch
//
// Replicas need not switch together, because a forwarded request names its
// version, and the previous version stays loaded.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <thread>
#include <vector>

#include "common/versions/registry.h"
#include "server/serving/peers.h"
#include "server/serving/version_pool.h"

namespace paramo::serving {

struct FollowerOptions {
  std::string model;
  std::string reference;  // an alias, "latest" or a number
  absl::Duration poll_interval;
};

// Owns the thread that polls the registry. Threads: any.
class Follower {
 public:
  Follower(const versions::Registry& registry, VersionPool& pool, Peers& peers,
           FollowerOptions options, const Clock& clock,
           MetricsRegistry& metrics);
  ~Follower() { Stop(); }

  // `on_switch` runs on the follower's thread.
  void Start(std::function<void()> on_switch);
  void Stop();

  uint64_t wanted() const { return wanted_gauge_.Value(); }
  // Why the replica is not ready, or cannot follow. Loading the next version is
  // not a problem.
  absl::Status problem() const;

 private:
  void Run();
  absl::Status Poll();
  absl::Status Advance();
  // Finds a first version, which need not be the wanted one.
  absl::Status AdvanceStartup();
  // As VersionPool::Prepare, but an error lasts until a load succeeds.
  absl::StatusOr<VersionPtr> Prepare(uint64_t number);
  void Switch(uint64_t number);
  void Report(const absl::Status& problem);

  const versions::Registry& registry_;
  VersionPool& pool_;
  Peers& peers_;
  const FollowerOptions options_;
  const Clock& clock_;
  Gauge& version_gauge_;
  Gauge& wanted_gauge_;
  Gauge& healthy_gauge_;

  // Used by thread_ only.
  std::function<void()> on_switch_;
  versions::Version wanted_;
  std::vector<uint64_t> earlier_;  // the alias's versions, oldest first
  uint64_t stand_in_ = 0;          // to start with, instead of wanted_
  std::map<uint64_t, absl::Status> failures_;
  absl::Duration wanted_since_;
  absl::Duration loaded_since_;

  mutable Mutex mu_;
  CondVar stop_;
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
  absl::Status problem_ ABSL_GUARDED_BY(mu_);
  std::thread thread_;
};

}  // namespace paramo::serving
