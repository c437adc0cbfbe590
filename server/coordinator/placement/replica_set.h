// The configuration of one shard, and the changes that copies and moves make.
#pragma once

#include <algorithm>
#include <cstdint>
#include <optional>
#include <set>
#include <vector>

#include "common/base/ids.h"
#include "common/routing/commit_position.h"

namespace paramo {

// One life of a server.
struct ServerLife {
  uint32_t server = 0;
  uint64_t incarnation = 0;

  friend auto operator<=>(const ServerLife&, const ServerLife&) = default;
};

// One shard's configuration as the store has it.
struct ReplicaSet {
  Epoch epoch = 0;  // 0 = not placed
  Epoch term = 0;   // epoch of the takeover that made `primary` primary
  HistoryId history = 0;
  ServerLife base;  // whose records the history goes on from; 0 = empty
  SessionId ended_sessions = 0;  // of earlier histories: all up to here
  uint32_t primary = 0;          // server id; 0 while fencing
  bool fencing = false;
  std::vector<ServerLife> in_sync;
  std::vector<ServerLife> learners;
  uint32_t leaving = 0;  // during a move, the server that is being replaced
  // See Shard in cluster.proto.
  std::set<uint32_t> outdated = {};
  std::set<uint32_t> conflicting = {};
  std::vector<UncheckedTakeover> unchecked_takeovers = {};

  friend bool operator==(const ReplicaSet&, const ReplicaSet&) = default;
};

inline bool Names(const std::vector<ServerLife>& lives,
                  const ServerLife& life) {
  return std::ranges::contains(lives, life);
}

inline bool NamesServer(const std::vector<ServerLife>& lives, uint32_t server) {
  return std::ranges::contains(lives, server, &ServerLife::server);
}

// The life of `server` that is in sync.
inline std::optional<ServerLife> MemberOf(const ReplicaSet& set,
                                          uint32_t server) {
  for (const ServerLife& life : set.in_sync) {
    if (life.server == server) return life;
  }
  return std::nullopt;
}

// The in-sync replicas that a shard needs to accept pushes.
inline size_t MinInSync(size_t replicas) { return replicas > 2 ? 2 : 1; }

// A move is over when nothing is being copied and nothing is left to drop.
inline void ForgetFinishedMove(ReplicaSet& set, size_t replicas) {
  if (set.learners.empty() &&
      (set.in_sync.size() <= replicas || !MemberOf(set, set.leaving))) {
    set.leaving = 0;
  }
}

struct ReplicaAction {
  enum class Kind { kStartCopy, kCancelCopy, kTransfer, kDrop };
  Kind kind = Kind::kStartCopy;
  ShardId shard = 0;
  ServerLife replica;
  uint32_t leaving = 0;  // if the copy begins a move

  // The caller increments the epoch.
  void ApplyTo(ReplicaSet& set) const {
    switch (kind) {
      case Kind::kStartCopy:
        set.learners.push_back(replica);
        if (leaving != 0) set.leaving = leaving;
        break;
      case Kind::kCancelCopy:
        std::erase(set.learners, replica);
        break;
      case Kind::kTransfer:
        set.primary = replica.server;
        set.term = set.epoch + 1;
        break;
      case Kind::kDrop:
        std::erase(set.in_sync, replica);
        break;
    }
  }
};

}  // namespace paramo
