#include "server/admin/table_usage.h"

#include <algorithm>
#include <span>
#include <utility>

namespace paramo {
namespace {

// A count visits every table of every shard, so it runs in every other call.
// Six readings then span ten seconds.
constexpr size_t kReadingsKept = 6;

// The threshold of ParamoStoragePressureHigh.
constexpr double kThrottledPressure = 0.5;

}  // namespace

struct TableUsage::Count {
  // On the shard's strand.
  void Add(const Shard& shard) {
    MutexLock lock(mu);
    --shards_left;
    for (const auto& [id, table] : shard.tables()) {
      const TableConfig& config = table->config();
      const uint64_t all =
          config.memory_budget > 0 ? 0 : table->use().live_bytes;
      ServerLoad::Table& sums = tables[id];
      sums.size_bytes +=
          static_cast<double>(std::max<uint64_t>(table->bytes(), all));
      sums.keys += table->hits().keys();
      // Reads of the past say nothing about a table that is all in memory now.
      if (table->has_cold()) sums.reads += table->hits().reads();
      reading.traffic_bytes[id] += static_cast<double>(
          table->hits().keys_total() * config.dim * sizeof(float));
    }
  }

  bool IsComplete() {
    MutexLock lock(mu);
    return shards_left == 0;
  }

  Mutex mu;
  size_t shards_left ABSL_GUARDED_BY(mu) = 0;
  std::map<TableId, ServerLoad::Table> tables ABSL_GUARDED_BY(mu);
  Reading reading ABSL_GUARDED_BY(mu);
};

TableUsage::TableUsage(const Clock& clock, MetricsRegistry& metrics,
                       const ShardCounters& counters)
    : clock_(clock),
      counters_(counters),
      gauges_(metrics, "paramo_table_crowding",
              "Share of the largest or busiest table while other tables "
              "suffer from it, else 0") {}

void TableUsage::Sample(const ClusterView& view, std::span<Shard* const> shards,
                        const RowMemory& memory, double pressure) {
  if (count_ == nullptr) return StartCount(shards, pressure);
  if (!count_->IsComplete()) return;
  Export(view, ComputeLoad(memory));
  count_ = nullptr;
}

std::map<TableId, double> TableUsage::Traffic() const {
  MutexLock lock(mu_);
  return traffic_;
}

void TableUsage::StartCount(std::span<Shard* const> shards, double pressure) {
  const auto count = std::make_shared<Count>();
  const Counter& refused =
      *counters_.refused[static_cast<size_t>(wire::Reason::kOverloaded)];
  {
    MutexLock lock(count->mu);
    count->shards_left = shards.size();
    count->reading = {clock_.Now(), refused.Value(), pressure};
  }
  count_ = count;
  for (Shard* shard : shards) {
    shard->Post([count, shard] { count->Add(*shard); });
  }
}

ServerLoad TableUsage::ComputeLoad(const RowMemory& memory) {
  ServerLoad load;
  {
    MutexLock lock(count_->mu);
    load.tables = std::move(count_->tables);
    readings_.push_back(std::move(count_->reading));
  }
  if (readings_.size() > kReadingsKept) readings_.pop_front();
  Reading& first = readings_.front();
  Reading& last = readings_.back();
  const double seconds = absl::ToDoubleSeconds(last.time - first.time);
  for (auto& [id, table] : load.tables) {
    // The total falls when a replica leaves this server.
    const double bytes = last.traffic_bytes[id] - first.traffic_bytes[id];
    if (bytes > 0) table.bytes_per_second = bytes / seconds;
  }
  load.memory_bytes = static_cast<double>(memory.capacity());
  load.is_memory_full = memory.share() != kUnlimited;
  load.is_throttled = IsThrottled();
  return load;
}

// Most of the window must show it, because short bursts are normal.
bool TableUsage::IsThrottled() const {
  size_t throttled = 0;
  for (size_t i = 1; i < readings_.size(); ++i) {
    throttled += readings_[i].pressure > kThrottledPressure ||
                 readings_[i].refusals > readings_[i - 1].refusals;
  }
  return 2 * throttled >= kReadingsKept;
}

void TableUsage::Export(const ClusterView& view, ServerLoad load) {
  std::map<std::string, TableId> ids;
  for (const auto& [id, table] : load.tables) {
    if (const TableConfig* config = view.FindTable(id)) ids[config->name] = id;
  }
  AssignModels(ids, load);
  std::map<MetricLabels, double> values;
  const auto add = [&](const char* resource, const Crowding& crowding) {
    const TableConfig* table = view.FindTable(crowding.table);
    if (table == nullptr) return;
    values[{{"resource", resource}, {"table", table->name}}] = crowding.share;
  };
  add("memory", FindMemoryCrowding(load));
  add("traffic", FindTrafficCrowding(load));
  gauges_.Set(std::move(values));
  MutexLock lock(mu_);
  traffic_.clear();
  for (const auto& [id, table] : load.tables) {
    traffic_[id] = table.bytes_per_second;
  }
}

}  // namespace paramo
