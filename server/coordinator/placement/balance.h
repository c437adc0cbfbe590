// Which replica should move, and which shard change its primary, so that all
// servers hold and lead equally many: pure functions, so that they are tested
// without a cluster.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "common/base/ids.h"

namespace paramo {

// The servers' failure domains. A server without a zone shares it with no
// other.
class Zones {
 public:
  void Set(uint32_t server, const std::string& zone);
  // A number for the server's zone; 0 if it has none.
  size_t Of(uint32_t server) const;
  // Counts the other servers among `servers` that are in the zone of `server`.
  int CountSharing(uint32_t server, const std::vector<uint32_t>& servers) const;

 private:
  std::map<std::string, size_t> numbers_ = {{"", 0}};
  std::map<uint32_t, size_t> by_server_;
};

// Who leads a shard, and who else might.
struct ShardLead {
  uint32_t primary = 0;  // server id
  std::vector<uint32_t> backups;
};

struct PrimaryMove {
  ShardId shard = 0;
  uint32_t to = 0;  // one of its backups
};

// The next of a series of moves after which the servers' numbers of shards
// differ by at most one, as far as there are backups for that; nothing when
// there is no more to do. The series always ends.
//
// Shapes: `shards` by id; their servers are all in `servers`.
// Cost:   O((servers + replicas of all shards) x log servers).
std::optional<PrimaryMove> NextPrimaryMove(
    const std::vector<uint32_t>& servers, const std::vector<ShardLead>& shards);

struct ReplicaMove {
  ShardId shard = 0;
  uint32_t from = 0;  // a backup of it, or its only replica
  uint32_t to = 0;    // has no replica of it
};

// The next of a series of moves of backups after which the servers' numbers of
// replicas differ by at most one, as far as backups can be moved for that;
// nothing when there is no more to do. The series always ends. Moves that
// separate the replicas of one zone come first, and no move undoes that.
//
// Shapes: `takers` may get replicas, also those that have none yet.
// Cost:   as NextPrimaryMove.
std::optional<ReplicaMove> NextReplicaMove(const std::vector<uint32_t>& takers,
                                           const std::vector<ShardLead>& shards,
                                           const Zones& zones = {});

}  // namespace paramo
