// What a shard needs to know while committed records stream in at a restart.
#pragma once

#include <functional>
#include <string>

#include "server/replication/tail.h"

namespace paramo {

// The functions are called on the shard's strand and must not block.
struct ShardReplay {
  // The last record of the shard's log. Reports give this position during the
  // replay, because operators choose among replicas by it.
  LogPosition end;
  // The server's progress, for the requests that the shard refuses meanwhile.
  std::function<std::string()> describe;
  // All records given so far are applied, or the replica has stopped. May be
  // called more than once for the same records.
  std::function<void()> on_idle;
};

}  // namespace paramo
