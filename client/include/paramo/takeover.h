// The calls with which a worker takes over the data of one that is gone
// (docs/internals/position.md). Threads: any.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "paramo/cluster.h"

namespace paramo {
inline namespace sdk {

struct JobSession {
  uint64_t session = 0;
  uint32_t rank = 0;
  bool live = false;
  // It has left, and the job has decided which of its steps count.
  bool gone = false;
  // It is live, but has missed its heartbeats. Only FetchJobSessions sets this.
  bool silent = false;
  // Since a live member's last heartbeat. Only FetchJobSessions sets this.
  uint32_t silent_ms = 0;
};

struct JobSessions {
  uint32_t job = 0;  // its id; 0 if the job is unknown
  std::vector<JobSession> members;
};

// Returns a job's present and former members as of the newest cluster state
// that this connection has received. It sends no request.
JobSessions KnownJobSessions(Cluster& cluster, const std::string& job);

// Asks the coordinator instead. Errors: NOT_FOUND
Result<JobSessions> FetchJobSessions(Cluster& cluster, const std::string& job);

// Returns the session of this connection's pushes outside a job, or 0 before
// the first one.
uint64_t OwnSession(Cluster& cluster);

// Returns once no shard will accept a further push of `session`. It deletes
// `keys` as a newer incarnation of that session, so they must be unused keys of
// `table`, one on each shard. Errors: as Cluster::Push
Status FenceSession(Cluster& cluster, uint64_t session, const Table& table,
                    std::span<const uint64_t> keys);

// Returns the shard of each key in the table with this id, in a cluster of
// `shard_count` shards.
std::vector<uint32_t> ShardsOfKeys(uint32_t table,
                                   std::span<const uint64_t> keys,
                                   uint32_t shard_count);

}  // namespace sdk
}  // namespace paramo
