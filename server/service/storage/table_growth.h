// Reports the table that is closest to filling a server for all the others.
#pragma once

#include <atomic>
#include <string>

#include "common/metrics/metrics.h"
#include "server/service/storage/server_storage.h"
#include "server/shard/cluster_view.h"

namespace paramo {

// Exports paramo_largest_table_fill, labelled with that table's name. Rows can
// be evicted, so a table takes only two things for good: disk space, and memory
// for the store's indexes. Threads: one at a time.
class TableGrowth {
 public:
  explicit TableGrowth(MetricsRegistry& metrics) : metrics_(metrics) {
    Export();
  }

  void Sample(const ClusterView& view, ServerStorage& storage);

 private:
  void Export();

  MetricsRegistry& metrics_;
  std::string table_;            // empty: none is stored
  std::atomic<double> fill_{0};  // relaxed; read by scrapes
  MetricsRegistry::Token gauge_;
};

}  // namespace paramo
