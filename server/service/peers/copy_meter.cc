#include "server/service/peers/copy_meter.h"

#include <algorithm>
#include <utility>

#include "common/health/shard_health.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

std::array<Counter*, 2> AddCopyCounters(MetricsRegistry& metrics,
                                        const char* reason) {
  const auto add = [&](const char* source) {
    return &metrics.AddCounter("paramo_copied_bytes_total",
                               "Bytes sent to replicas that are catching up",
                               {{"reason", reason}, {"source", source}});
  };
  return {add("log"), add("checkpoint")};
}

}  // namespace

CopyMeter::CopyMeter(MetricsRegistry& metrics)
    : repairs_(AddCopyCounters(metrics, "repair")),
      moves_(AddCopyCounters(metrics, "move")) {}

void CopyMeter::Configure(const v1::ClusterState& state, uint32_t self) {
  std::set<std::pair<uint32_t, uint64_t>> staying;
  for (const v1::Server& server : state.servers()) {
    if (!IsUpAndReachable(server) || server.stopping()) continue;
    staying.emplace(server.id(), server.incarnation());
  }
  const auto stays = [&](const v1::Replica& replica) {
    return staying.contains({replica.server(), replica.incarnation()});
  };
  MutexLock lock(mu_);
  lacking_.clear();
  replicas_ = 0;
  for (const v1::Shard& shard : state.shards()) {
    const auto& members = shard.in_sync();
    if (!std::ranges::contains(members, self, &v1::Replica::server)) continue;
    ++replicas_;
    if (std::ranges::count_if(members, stays) < state.replicas()) {
      lacking_.insert(shard.id());
    }
  }
  expects_return_ &= !lacking_.empty();
  for (const v1::Server& server : state.servers()) {
    for (const ShardId shard : server.reserved_shards()) {
      expects_return_ |= server.grace_left_ms() > 0 && lacking_.contains(shard);
    }
  }
}

void CopyMeter::Count(ShardId shard, Source source, uint64_t bytes) {
  MutexLock lock(mu_);
  const BySource& counters = lacking_.contains(shard) ? repairs_ : moves_;
  counters[static_cast<size_t>(source)]->Add(bytes);
}

bool CopyMeter::ExpectsReturn() const {
  MutexLock lock(mu_);
  return expects_return_;
}

// A shard has its share of the log. Passing over the records of the other
// shards is a sequential read, taken to cost an eighth of sending them.
uint64_t CopyMeter::EstimateCatchUpBytes(uint64_t log_bytes) const {
  MutexLock lock(mu_);
  return log_bytes / std::clamp<uint64_t>(replicas_, 1, 8);
}

}  // namespace paramo
