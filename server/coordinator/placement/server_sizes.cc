#include "server/coordinator/placement/server_sizes.h"

#include <map>

namespace paramo {

bool FollowSizes(const ClusterFacts& facts, const RoomLedger& ledger,
                 Planner& planner) {
  std::map<uint32_t, Shares::Size> sizes;
  for (const uint32_t id : planner.servers()) {
    const ServerFacts& server = facts.Of(id);
    if (!server.IsUp()) return false;
    if (!server.storage) continue;
    const StorageNews& disk = *server.storage;
    // The capacity at registration is rough, and suits only a new cluster.
    const bool is_placed = facts.sets[0].epoch != 0;
    if (server.unreported_since && (is_placed || disk.capacity_bytes == 0)) {
      return false;
    }
    sizes[id] = {.disk = disk.capacity_bytes, .memory = disk.memory_bytes};
  }
  if (sizes.empty()) return false;
  // Without a report, a shard is taken to need as much memory as disk space.
  const std::optional<int64_t> memory = ledger.EstimateShardMemory();
  Shares::Size total;
  for (ShardId shard = 0; shard < facts.sets.size(); ++shard) {
    total.disk += ledger.SizeOf(shard);
    total.memory += memory.value_or(ledger.SizeOf(shard));
  }
  const auto part_of_known_servers = [&](int64_t bytes) {
    return bytes * planner.replicas() / std::ssize(planner.servers()) *
           std::ssize(sizes);
  };
  return planner.UpdateShares(sizes,
                              {.disk = part_of_known_servers(total.disk),
                               .memory = part_of_known_servers(total.memory)});
}

}  // namespace paramo
