// Derives a log of failures from the published cluster states.
#pragma once

#include <deque>
#include <map>
#include <string>

#include "paramo/v1/monitor.pb.h"

namespace paramo {

// Keeps the latest 200 events. Times are Unix seconds. Threads: one.
class ClusterEvents {
 public:
  // Logs the differences from the previous state.
  void Observe(const v1::ClusterState& state, double now);

  enum class Kind { kNormal, kFailure };
  void Add(Kind kind, const std::string& text, double now);

  const std::deque<v1::ClusterEvent>& events() const { return events_; }

 private:
  // A shard when it last had a primary or was offline.
  struct Settled {
    v1::ShardHealth health = v1::SHARD_HEALTH_NO_PRIMARY;
    uint32_t primary = 0;
    uint64_t incarnation = 0;
  };

  void ObserveServer(const v1::Server& server, double now);
  void ObserveShard(const v1::Shard& shard, v1::ShardHealth health, double now);
  void AddForShard(Kind kind, const std::string& text, double now);

  uint64_t run_ = 0;
  std::map<uint32_t, v1::Server> servers_;
  std::map<uint32_t, Settled> shards_;
  std::deque<v1::ClusterEvent> events_;
};

}  // namespace paramo
