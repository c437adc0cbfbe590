#include "server/shard/shard_tables.h"

#include <algorithm>
#include <ctime>
#include <string>
#include <utility>

#include "common/base/log.h"
#include "common/base/random.h"

namespace paramo {

uint32_t ShardTables::DimOf(TableId id) const {
  const TableShard* table = Find(id);
  return table == nullptr ? 0 : table->config().dim;
}

void ShardTables::Put(const TableConfig& config) {
  TableShard* table = Find(config.id);
  if (table == nullptr) {
    tables_[config.id] = std::make_unique<TableShard>(config, shard_);
  } else if (config.version > table->config().version) {
    const absl::Status altered = table->SetConfig(config);
    if (!altered.ok()) {
      LogError("table %s: alter refused: %s", config.name,
               std::string(altered.message()));
    }
  }
  UpdateControlLevel();
}

void ShardTables::Drop(TableId id, Lsn lsn) {
  newest_drop_ = lsn;
  if (const TableShard* table = Find(id)) dirty_rows_ -= table->dirty_rows();
  tables_.erase(id);
  UpdateControlLevel();
}

void ShardTables::Reset(std::vector<std::unique_ptr<TableShard>> tables) {
  tables_.clear();
  dirty_rows_ = 0;
  newest_stored_ = newest_drop_ = 0;
  for (auto& table : tables) {
    NoteStoredRow(table->newest_lsn());
    const TableId id = table->config().id;
    tables_[id] = std::move(table);
  }
  UpdateControlLevel();
}

uint32_t ShardTables::Apply(TableShard& table, absl::Span<const Key> keys,
                            const float* const* grads, PushStamp stamp) {
  // Wall time, for expiry by days; not part of what replicas compare.
  stamp.last_use = static_cast<uint32_t>(std::time(nullptr));
  stamp.replaying = stamp.lsn <= newest_stored_;
  size_t dirty_before = table.dirty_rows();
  ApplyResult result = table.Apply(keys, grads, stamp);
  dirty_rows_ += table.dirty_rows() - dirty_before;
  newest_deletion_ = std::max(newest_deletion_, table.newest_deletion());
  if (!stamp.form.has(wire::Form::kDelete))
    counters_.push_rows.Add(keys.size());
  if (result.rows_deleted > 0) counters_.rows_deleted.Add(result.rows_deleted);
  counters_.rows_created.Add(result.rows_created);
  counters_.rows_skipped.Add(result.rows_skipped);
  counters_.rows_clipped.Add(result.rows_clipped);
  return result.rows_skipped;
}

void ShardTables::NoteStoredRow(Lsn lsn) {
  newest_stored_ = std::max(newest_stored_, lsn);
}

uint64_t ShardTables::live_bytes() const {
  uint64_t bytes = 0;
  for (const auto& [id, table] : tables_) bytes += table->use().live_bytes;
  return bytes;
}

std::optional<uint64_t> ShardTables::Checksum() {
  constexpr size_t kRowsAtOnce = 4096;  // 0.3 ms of the strand
  uint64_t sum = 0;
  for (const auto& [id, table] : tables_) {
    const std::optional<uint64_t> rows = table->RollingChecksum(kRowsAtOnce);
    if (!rows) return std::nullopt;
    sum += Mix64(id) + *rows;
  }
  return sum;
}

void ShardTables::UpdateControlLevel() {
  control_level_ = tables_.empty() ? Durability::kSynced : Durability::kMemory;
  for (const auto& [id, table] : tables_) {
    control_level_ = std::max(control_level_, table->config().durability);
  }
}

}  // namespace paramo
