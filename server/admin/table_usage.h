// The recent traffic of each table on one server, and the gauges that name a
// table that crowds out the others.
#pragma once

#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <span>

#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "common/health/gauge_family.h"
#include "server/admin/table_crowding.h"
#include "server/shard/shard.h"
#include "server/table/memory/row_memory.h"

namespace paramo {

// Sample posts a count to every shard and reads the result in a later call, so
// it never waits for a shard. The references outlive this object.
class TableUsage {
 public:
  TableUsage(const Clock& clock, MetricsRegistry& metrics,
             const ShardCounters& counters);

  // `pressure` is the pacer's. Call it every second, from one thread.
  void Sample(const ClusterView& view, std::span<Shard* const> shards,
              const RowMemory& memory, double pressure);

  // Bytes of rows pulled and pushed per second. Threads: any.
  std::map<TableId, double> Traffic() const;

 private:
  struct Count;
  // The totals at one moment.
  struct Reading {
    absl::Duration time;
    uint64_t refusals = 0;
    double pressure = 0;
    std::map<TableId, double> traffic_bytes{};
  };

  void StartCount(std::span<Shard* const> shards, double pressure);
  ServerLoad ComputeLoad(const RowMemory& memory);
  bool IsThrottled() const;
  void Export(const ClusterView& view, ServerLoad load);

  const Clock& clock_;
  const ShardCounters& counters_;

  // Used by the thread that samples.
  health::GaugeFamily gauges_;
  std::shared_ptr<Count> count_;  // shared with the tasks on the shards
  std::deque<Reading> readings_;  // oldest first

  mutable Mutex mu_;
  std::map<TableId, double> traffic_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
