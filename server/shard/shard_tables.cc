#include "server/shard/shard_tables.h"

#include <algorithm>
#include <span>
#include <string>
#include <utility>

#include "common/base/log.h"
#include "common/base/random.h"

namespace paramo {

uint32_t ShardTables::DimOf(TableId id) const {
  const TableConfig* config = ConfigOf(id);
  return config == nullptr ? 0 : config->dim;
}

void ShardTables::Resolve(SectionTask& task) const {
  task.resolved_in = generation_;
  for (TablePart& part : task.parts) part.resolved = FindEntry(part.table());
}

void ShardTables::SetEntry(TableShard& table) {
  by_id_[table.config().id] = {&table, &table.config()};
  ++generation_;
  checksum_.reset();
  may_expire_ = may_expire_ || table.config().expire_after_seconds > 0;
  least_room_ = std::min(least_room_, table.room());
}

void ShardTables::Put(const TableConfig& config, Lsn lsn) {
  TableShard* table = Find(config.id);
  if (table == nullptr) {
    tables_[config.id] = std::make_unique<TableShard>(config, shard_);
    SetEntry(*tables_[config.id]);
    if (summed_) Find(config.id)->RollingChecksum(0);
    ++levels_[config.durability];
  } else if (config.version > table->config().version) {
    newest_alter_ = lsn;
    RemoveLevel(table->config().durability);
    const absl::Status altered = table->SetConfig(config);
    SetEntry(*table);
    ++levels_[table->config().durability];
    if (!altered.ok()) {
      LogError("table %s: alter refused: %s", config.name,
               std::string(altered.message()));
    }
  }
}

void ShardTables::Share(const std::shared_ptr<const TableConfig>& config) {
  TableShard* table = Find(config->id);
  if (table == nullptr) return;
  table->ShareConfig(config);
  SetEntry(*table);
}

void ShardTables::Drop(TableId id, Lsn lsn) {
  newest_drop_ = lsn;
  if (const TableShard* table = Find(id)) {
    dirty_rows_ -= table->dirty_rows();
    RemoveLevel(table->config().durability);
    Free(std::move(tables_[id]));
  }
  tables_.erase(id);
  by_id_.erase(id);
  checksum_.reset();
  ++generation_;
}

void ShardTables::Reset(std::vector<std::unique_ptr<TableShard>> tables) {
  FinishRound();
  for (auto& [id, table] : tables_) Free(std::move(table));
  tables_.clear();
  by_id_.clear();
  ++generation_;
  levels_.clear();
  summed_ = may_expire_ = false;
  checksum_.reset();
  dirty_rows_ = 0;
  least_room_ = kRowsPerShardTableMax;
  newest_stored_ = newest_drop_ = newest_alter_ = 0;
  for (auto& table : tables) {
    NoteStoredRow(table->newest_lsn());
    const TableId id = table->config().id;
    SetEntry(*table);
    ++levels_[table->config().durability];
    tables_[id] = std::move(table);
  }
}

ShardTables::Update::Update(ShardTables& tables)
    : tables_(tables), now_(tables.calendar_.Now().unix_seconds()) {
  tables_.checksum_.reset();
}

ShardTables::Update::~Update() {
  const auto add = [](Counter& counter, size_t rows) {
    if (rows > 0) counter.Add(rows);
  };
  ShardCounters& counters = tables_.counters_;
  add(counters.push_rows, rows_pushed_);
  add(counters.rows_deleted, total_.rows_deleted);
  add(counters.rows_created, total_.rows_created);
  add(counters.rows_skipped, total_.rows_skipped);
  add(counters.rows_clipped, total_.rows_clipped);
}

void ShardTables::Update::Apply(TableShard& table, std::span<const Key> keys,
                                const float* const* grads, PushStamp stamp,
                                RowFinder* finder) {
  stamp.last_use = now_;
  stamp.replaying = stamp.lsn <= tables_.newest_stored_;
  const size_t dirty_before = table.dirty_rows();
  const ApplyResult result = finder == nullptr
                                 ? table.Apply(keys, grads, stamp)
                                 : table.Apply(keys, grads, stamp, *finder);
  tables_.dirty_rows_ += table.dirty_rows() - dirty_before;
  tables_.newest_deletion_ =
      std::max(tables_.newest_deletion_, table.newest_deletion());
  if (!stamp.form.has(wire::Form::kDelete)) rows_pushed_ += keys.size();
  table.CountKeys(keys.size());
  if (result.rows_created > 0 || stamp.form.edits()) {
    tables_.least_room_ = std::min(tables_.least_room_, table.room());
  }
  total_.rows_deleted += result.rows_deleted;
  total_.rows_created += result.rows_created;
  total_.rows_skipped += result.rows_skipped;
  total_.rows_clipped += result.rows_clipped;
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
  FinishRound();
  if (checksum_.has_value()) return checksum_;
  uint64_t sum = 0;
  for (const auto& [id, table] : tables_) {
    const std::optional<uint64_t> rows =
        table->RollingChecksum(table->ChecksumSliceRows());
    if (!rows) return std::nullopt;
    sum += Mix64(id) + *rows;
  }
  summed_ = true;
  checksum_ = sum;
  return sum;
}

// The observer belongs to the strand, and snapshots notice the drop by its end.
void ShardTables::Free(std::unique_ptr<TableShard> table) {
  constexpr size_t kFreedAtOnceBytes = size_t{4} << 20;
  if (!run_in_background_ || table->bytes() <= kFreedAtOnceBytes) return;
  table->SetObserver(nullptr);
  run_in_background_([owned = std::shared_ptr(std::move(table))] {});
}

void ShardTables::RemoveLevel(Durability level) {
  if (--levels_[level] == 0) levels_.erase(level);
}

}  // namespace paramo
