#include "server/shard/row_expirer.h"

#include <algorithm>
#include <optional>

namespace paramo {
namespace {

constexpr uint64_t kRowsScannedAtOnce = 16384;
// Evicted rows are loaded to be deleted, and later records wait for that.
constexpr size_t kBatchBytes = size_t{1} << 20;
constexpr size_t kBatchRowsMax = 4096;

uint32_t ScanPeriodSeconds(uint32_t expire_after_seconds) {
  return std::clamp(expire_after_seconds / 16, 1U, 600U);
}

}  // namespace

RowExpirer::Batch RowExpirer::Next(const ShardTables& tables, uint32_t now,
                                   absl::FunctionRef<KeySet(TableId)> in_use) {
  if (due_.empty() && now != checked_) FindDueTables(tables, now);
  if (due_.empty()) return {};
  Batch batch{.table = due_.back(), .keys = {}};
  if (const TableShard* table = tables.Find(batch.table)) {
    const size_t most = std::min(
        kBatchRowsMax, kBatchBytes / table->layout().record_bytes() + 1);
    const uint64_t slice_rows = (std::max(table->rows(), table->row_numbers()) +
                                 table->pending_keys()) /
                                kKeyMapParts;
    std::optional<KeySet> spared;
    for (uint64_t scanned = 0; slice_ < kKeyMapParts; ++slice_) {
      if (scanned >= kRowsScannedAtOnce) return batch;
      scanned += slice_rows;
      table->ForEachExpired(slice_, now, [&](Key key) {
        if (batch.keys.size() == most) return;
        if (!spared) spared = in_use(batch.table);
        if (!spared->contains(key)) batch.keys.push_back(key);
      });
      if (batch.keys.size() == most) return batch;  // the slice may have more
    }
  }
  due_.pop_back();
  slice_ = 0;
  return batch;
}

void RowExpirer::FindDueTables(const ShardTables& tables, uint32_t now) {
  for (const auto& [id, table] : tables) {
    const uint32_t seconds = table->config().expire_after_seconds;
    const uint32_t period = ScanPeriodSeconds(seconds);
    if (seconds > 0 && now / period != checked_ / period) due_.push_back(id);
  }
  checked_ = now;
}

}  // namespace paramo
