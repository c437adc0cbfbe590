// A data service and the shards behind it, on one thread: only the transport,
// the log and other servers are not there.
#pragma once

#include <atomic>
#include <memory>
#include <utility>
#include <vector>

#include "common/clock/clock.h"
#include "common/mem/budget.h"
#include "common/metrics/metrics.h"
#include "paramo/v1/cluster.pb.h"
#include "server/service/requests/data_service.h"
#include "server/shard/shard.h"

namespace paramo {

// Table 1 on `shards` shards, which server 1 leads in its life 99.
inline std::shared_ptr<const ClusterView> MakeView(uint32_t shards,
                                                   const v1::TableSpec& spec) {
  auto view = std::make_shared<ClusterView>();
  view->version = 5;
  v1::Table table;
  table.set_id(1);
  table.set_version(1);
  *table.mutable_spec() = spec;
  view->tables[1] = *MakeTableConfig(table);
  ShardView all;
  all.config.epoch = all.config.term = 1;
  all.config.history = 7;
  all.config.primary = 1;
  all.config.in_sync = {{1, 99}};
  view->shards.assign(shards, all);
  return view;
}

// To derive from. `Port` is a ShardPort with SetShard.
template <typename Port>
class ServedShards {
 protected:
  explicit ServedShards(size_t bytes_max = size_t{1} << 20,
                        Helpers* helpers = nullptr)
      : held_{bytes_max}, replies_{bytes_max}, service_{clock_,    held_,
                                                        replies_,  metrics_,
                                                        counters_, helpers} {}

  // All shards of `view`, on server 1 in its life 99.
  void Serve(const std::shared_ptr<const ClusterView>& view) {
    std::vector<Shard*> shards;
    for (ShardId id = 0; id < view->shards.size(); ++id) {
      ports_.push_back(std::make_unique<Port>());
      Shard::Options options;
      options.id = id;
      options.shard_count = static_cast<uint32_t>(view->shards.size());
      options.self = {1, 99};
      options.clock = &clock_;
      options.calendar = &calendar_;
      options.counters = &counters_;
      options.parked = &parked_;
      options.rounds = &rounds_;
      options.round_memory = &round_memory_;
      options.port = ports_.back().get();
      shards_.push_back(std::make_unique<Shard>(options));
      Shard* const shard = shards_.back().get();
      shards.push_back(shard);
      ports_.back()->SetShard(shard);
      shard->Post([shard, view] { shard->ApplyView(view); });
    }
    service_.SetIdentity({77, 78, 1, 99});
    service_.SetView(view, std::move(shards));
  }

  FakeClock clock_;
  SteadyClock real_clock_;
  Calendar calendar_{real_clock_};
  MetricsRegistry metrics_;
  ShardCounters counters_{metrics_};
  Budget held_;
  RoundMemory round_memory_{held_, nullptr};
  Budget replies_;
  std::atomic<size_t> parked_{0};
  RoundBoard rounds_;
  std::vector<std::unique_ptr<Port>> ports_;
  std::vector<std::unique_ptr<Shard>> shards_;
  DataService service_;
};

}  // namespace paramo
