// Exports how far the expiry of a server's tables is behind.
#pragma once

#include <atomic>
#include <cstdint>
#include <map>
#include <string>

#include "common/base/mutex.h"
#include "common/metrics/metrics.h"

namespace paramo {

class RowExpirer;

// Exports paramo_expiry_lag_seconds, labelled with the name of the table that
// lags most. The label is empty while none lags. Threads: any.
class ExpiryLag {
 public:
  explicit ExpiryLag(MetricsRegistry& metrics);

  // Replaces the largest lag of one shard. 0 seconds removes its entry.
  void Set(const RowExpirer* shard, std::string table, uint32_t seconds);

 private:
  struct Entry {
    std::string table;
    uint32_t seconds = 0;
  };

  void Export() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  MetricsRegistry& metrics_;
  std::atomic<uint32_t> seconds_{0};  // relaxed; read by scrapes

  Mutex mu_;
  std::map<const RowExpirer*, Entry> entries_ ABSL_GUARDED_BY(mu_);
  std::string table_ ABSL_GUARDED_BY(mu_);
  MetricsRegistry::Token gauge_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
