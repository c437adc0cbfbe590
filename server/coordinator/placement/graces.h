// How long shards wait for a server that has their data, before they are copied
// elsewhere (docs/internals/placement.md).
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <vector>

#include "absl/time/time.h"
#include "server/coordinator/placement/cluster_facts.h"

namespace paramo {

// One server's grace, as the store has it.
struct Grace {
  std::set<ShardId> shards;  // that wait for the server
  absl::Duration left;
  uint32_t failures = 0;  // that have shared this grace
};

// A grace is a budget of time, which runs while shards wait for its server.
//
// Invariants
//   1. A failure gets a new budget only after the server has been well for as
//      long as the crash grace.
//   2. An election can shorten a grace, and never lengthens it.
//   3. A stop gets a new budget only if no shard still waits for the server,
//      and makes no shard wait for a mere learner.
//   4. Progress in loading refills a budget, but only for the first kLoadsMax
//      processes that share it. A server that always dies while loading is
//      therefore replaced. A new coordinator counts the processes anew.
class Graces {
 public:
  static constexpr size_t kLoadsMax = 3;

  Graces(absl::Duration restart, absl::Duration crash)
      : restart_(restart), crash_(crash) {}

  void Load(uint32_t server, Grace grace);
  // Returns what to store. The time is rounded down, so that it changes rarely.
  std::optional<Grace> Save(uint32_t server) const;
  void Forget(uint32_t server) { entries_.erase(server); }

  // The server was told to stop. Its grace runs once it is down.
  void OnStopping(uint32_t server, const std::set<ShardId>& shards,
                  const ClusterFacts& facts);
  // The server is down or out of reach.
  void OnDown(uint32_t server, const ClusterFacts& facts, absl::Duration now);
  // The shard has gone on without the server, which did not keep up.
  void OnDropped(uint32_t server, ShardId shard, const ClusterFacts& facts);
  // A `process` of the server has read more of its store. Returns true the
  // first time that this process refills a budget.
  bool OnLoading(uint32_t server, uint64_t process);
  // No time passes while `is_paused`, as during a restart of the cluster.
  void Tick(const ClusterFacts& facts, bool is_paused, absl::Duration now);

  bool IsAwaited(uint32_t server) const;
  bool IsAwaited(uint32_t server, ShardId shard) const;
  std::vector<uint32_t> ListAwaited(ShardId shard) const;
  // Whether the server has used up its grace in several failures.
  bool IsUnstable(uint32_t server) const;

 private:
  struct Entry {
    Grace grace;
    absl::Duration well_for;
    std::optional<absl::Duration> counted_at;
    std::set<uint64_t> loaders;  // the processes that may refill the budget
  };

  absl::Duration BudgetOf(const Grace& grace) const {
    return grace.failures > 0 ? crash_ : restart_;
  }

  absl::Duration restart_;
  absl::Duration crash_;
  std::map<uint32_t, Entry> entries_;  // by server
};

}  // namespace paramo
