// Estimates and counts the bytes that this server sends to learners.
#pragma once

#include <array>
#include <cstdint>
#include <set>

#include "common/base/ids.h"
#include "common/base/mutex.h"
#include "common/metrics/metrics.h"

namespace paramo {
namespace v1 {
class ClusterState;
}  // namespace v1

// A copy is a repair if its shard lacks a replica, and otherwise a move.
// Threads: any.
class CopyMeter {
 public:
  enum class Source { kLog, kCheckpoint };

  explicit CopyMeter(MetricsRegistry& metrics);

  // Call it before the shards get the state.
  void Configure(const v1::ClusterState& state, uint32_t self);
  void Count(ShardId shard, Source source, uint64_t bytes);

  // Whether a shard of this server lacks a replica whose server was given a
  // grace. That server may also return after its grace.
  bool ExpectsReturn() const;

  // Returns the cost of sending a shard's records that are spread over
  // `log_bytes` of the server's log, in bytes of a checkpoint.
  uint64_t EstimateCatchUpBytes(uint64_t log_bytes) const;

 private:
  using BySource = std::array<Counter*, 2>;

  const BySource repairs_;
  const BySource moves_;

  mutable Mutex mu_;
  std::set<ShardId> lacking_ ABSL_GUARDED_BY(mu_);
  bool expects_return_ ABSL_GUARDED_BY(mu_) = false;
  uint64_t replicas_ ABSL_GUARDED_BY(mu_) = 0;  // on this server
};

}  // namespace paramo
