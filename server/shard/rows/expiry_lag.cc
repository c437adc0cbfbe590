#include "server/shard/rows/expiry_lag.h"

#include <utility>

namespace paramo {

ExpiryLag::ExpiryLag(MetricsRegistry& metrics) : metrics_(metrics) {
  MutexLock lock(mu_);
  Export();
}

void ExpiryLag::Set(const RowExpirer* shard, std::string table,
                    uint32_t seconds) {
  MutexLock lock(mu_);
  entries_.erase(shard);
  if (seconds > 0) entries_[shard] = {std::move(table), seconds};
  Entry worst;
  for (const auto& [expirer, entry] : entries_) {
    if (entry.seconds > worst.seconds) worst = entry;
  }
  seconds_.store(worst.seconds, std::memory_order_relaxed);
  if (std::exchange(table_, worst.table) != worst.table) Export();
}

void ExpiryLag::Export() {
  gauge_ = metrics_.AddGaugeFunction(
      "paramo_expiry_lag_seconds",
      "Time since the oldest unfinished search for expired rows became due",
      {{"table", table_}},
      [this] { return seconds_.load(std::memory_order_relaxed); });
}

}  // namespace paramo
