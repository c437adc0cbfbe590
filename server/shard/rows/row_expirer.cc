#include "server/shard/rows/row_expirer.h"

#include <algorithm>
#include <atomic>
#include <cstring>
#include <utility>

#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "server/table/table_scan.h"

namespace paramo {
namespace {

constexpr uint64_t kRowsScannedAtOnce = 16384;

// Reading the store is costly, so only the scan of memory has an upper bound.
constexpr uint32_t kResidentPeriodSecondsMax = 600;

// Candidates that cannot be fetched in this many ticks wait for the next scan.
constexpr int kFetchWaitsMax = 100;

// Null if the table was dropped or has lost its expiry.
TableShard* FindExpiringTable(const ShardTables& tables, TableId id) {
  TableShard* table = tables.Find(id);
  const bool expires =
      table != nullptr && table->config().expire_after_seconds > 0;
  return expires ? table : nullptr;
}

}  // namespace

struct RowExpirer::Reading {
  TableId table = 0;
  absl::StatusOr<StoredKeys> found;
  std::atomic<bool> done{false};  // released after `found` is written
  int waits = 0;                  // ticks spent waiting for the candidates
};

RowExpirer::Batch RowExpirer::Next(const ShardTables& tables, uint32_t now,
                                   InUse in_use) {
  // The last batch stayed pinned so that its record needed no second fetch.
  if (reading_ == nullptr) candidates_.Release();
  const bool is_new_second = now != checked_;
  if (tables.may_expire() &&
      (is_new_second || (FaultPointsAreOn() && resident_.empty()))) {
    FindDueTables(tables, now);
  }
  Batch batch;
  if (scanning() && !IsFaultPointHeld("server.trim.step")) {
    batch = NextCold(tables, now, in_use);
    if (batch.keys.empty()) batch = NextResident(tables, now, in_use);
  }
  if (is_new_second || !scanning()) ReportLag(tables, now);
  return batch;
}

bool RowExpirer::HoldCandidates(const ShardTables& tables) {
  if (reading_ == nullptr || !reading_->done.load(std::memory_order_acquire)) {
    return false;
  }
  TableShard* table = tables.Find(reading_->table);
  if (table == nullptr || !reading_->found.ok()) return false;
  ColdRowLoader::HeldRows held = loader_.Hold(*table, reading_->found->keys);
  candidates_ = std::move(held.pins);
  loader_.Prefetch(held);
  return !held.cold.empty();
}

void RowExpirer::Reset() {
  if (scanning()) checked_ = 0;
  resident_ = {};
  stored_ = {};
  outgrown_.clear();
  reading_ = nullptr;
  candidates_.Release();
  if (std::exchange(is_lagging_, false)) lag_.Set(this, "", 0);
}

void RowExpirer::FindDueTables(const ShardTables& tables, uint32_t now) {
  const bool is_idle = resident_.empty();
  const auto is_due = [&](uint32_t period) {
    return now / period != checked_ / period ||
           (is_idle && IsFaultPointHeld("server.trim.scan"));
  };
  for (const auto& [id, table] : tables.AllWithoutFinishing()) {
    if (table->config().expire_after_seconds == 0) continue;
    const uint32_t period =
        std::max(table->config().expire_after_seconds / 16, 1U);
    if (is_due(std::min(period, kResidentPeriodSecondsMax))) {
      resident_.Request(id, now);
    }
    if (is_due(period) && table->has_cold() && table->store() != nullptr) {
      stored_.Request(id, now);
    }
  }
  checked_ = now;
}

void RowExpirer::ReportLag(const ShardTables& tables, uint32_t now) {
  uint32_t due_at = now;
  const TableShard* latest = nullptr;
  for (ExpiryScans* scans : {&resident_, &stored_}) {
    for (const auto& [id, scan] : scans->by_table()) {
      if (scan.due_at >= due_at) continue;
      if (const TableShard* table = tables.Find(id)) {
        latest = table;
        due_at = scan.due_at;
      }
    }
  }
  if (latest != nullptr) {
    lag_.Set(this, latest->config().name, now - due_at);
  } else if (is_lagging_) {
    lag_.Set(this, "", 0);
  }
  is_lagging_ = latest != nullptr;
}

RowExpirer::Batch RowExpirer::NextResident(const ShardTables& tables,
                                           uint32_t now, InUse in_use) {
  if (resident_.empty()) return {};
  Batch batch{.table = resident_.FindTurn(), .keys = {}};
  resident_.EndTurn();
  if (const TableShard* table = FindExpiringTable(tables, batch.table)) {
    const size_t most = DeletionBatchRows(*table);
    std::optional<KeySet> spared;
    uint64_t& next_slot = resident_.by_table().at(batch.table).position;
    const uint64_t end = next_slot + kRowsScannedAtOnce;
    table->ForEachExpired(next_slot, end, now, [&](Key key) {
      if (batch.keys.size() == most) return;
      if (!spared) spared = in_use(batch.table);
      if (!spared->contains(key)) batch.keys.push_back(key);
    });
    if (batch.keys.size() == most) return batch;  // the slots may have more
    next_slot = end;
    for (const TableShard::Part part : TableShard::kParts) {
      if (end < table->pool(part).slots()) return batch;
    }
  }
  resident_.Finish(batch.table);
  return batch;
}

// The store only names candidates, because a row may have changed since it was
// read. They are fetched and checked in memory.
RowExpirer::Batch RowExpirer::NextCold(const ShardTables& tables, uint32_t now,
                                       InUse in_use) {
  if (reading_ == nullptr) {
    const std::optional<TableId> id = ChooseColdTable(tables);
    if (!id) return {};
    StartReading(*id, *tables.Find(*id), now);
  }
  Batch batch{.table = reading_->table, .keys = {}};
  TableShard* table = FindExpiringTable(tables, batch.table);
  if (table != nullptr && !reading_->done.load(std::memory_order_acquire)) {
    return {};
  }
  std::optional<Key> next;
  if (table != nullptr && reading_->found.ok()) {
    const std::vector<Key>& keys = reading_->found->keys;
    if (HoldCandidates(tables) && ++reading_->waits < kFetchWaitsMax) return {};
    const KeySet spared = keys.empty() ? KeySet() : in_use(batch.table);
    for (const Key key : keys) {
      const absl::string_view record = table->FindRecord(key).value_or("");
      if (record.empty() || spared.contains(key)) continue;
      RowHeader header{};
      std::memcpy(&header, record.data(), sizeof(header));
      if (table->IsExpired(header.last_use, now)) batch.keys.push_back(key);
    }
    next = reading_->found->next;
  } else if (table != nullptr) {
    LogError("looking for expired rows of table %s: %s", table->config().name,
             ToString(reading_->found.status()));
  }
  reading_ = nullptr;
  if (next) {
    stored_.by_table().at(batch.table).position = *next;
  } else {
    stored_.Finish(batch.table);
  }
  return batch;
}

// The table whose turn it is, once the server's pace allows its batch. Until
// then, the tables that must not wait go first.
std::optional<TableId> RowExpirer::ChooseColdTable(const ShardTables& tables) {
  std::erase_if(stored_.by_table(), [&](const auto& scan) {
    return FindExpiringTable(tables, scan.first) == nullptr;
  });
  if (stored_.empty()) return std::nullopt;
  const TableId turn = stored_.FindTurn();
  const TableShard& table = *tables.Find(turn);
  if (IsOutgrown(turn, table) || reader_.TryTakeTurn(table)) {
    stored_.EndTurn();
    return turn;
  }
  for (const auto& [id, scan] : stored_.by_table()) {
    if (IsOutgrown(id, *tables.Find(id))) return id;
  }
  return std::nullopt;
}

// Whether the table has grown during its scan, which must then not wait for
// turns. A margin of one batch keeps all shards from starting at once. It is
// not granted twice in a row, or the margins would add up without bound.
bool RowExpirer::IsOutgrown(TableId id, const TableShard& table) {
  const uint64_t records = table.rows() + table.pending_keys();
  std::optional<uint64_t>& records_max = stored_.by_table().at(id).records_max;
  if (!records_max) {
    const bool has_margin = outgrown_.erase(id) == 0;
    records_max = records + (has_margin ? DeletionBatchRows(table) : 0);
  }
  if (records <= *records_max) return false;
  outgrown_.insert(id);
  return true;
}

void RowExpirer::StartReading(TableId id, const TableShard& table,
                              uint32_t now) {
  reading_ = std::make_shared<Reading>();
  reading_->table = id;
  const uint32_t cutoff =
      now - std::min(now, table.config().expire_after_seconds);
  reader_.Read([reading = reading_, store = table.store(),
                runs = table.stored_runs(),
                from = stored_.by_table().at(id).position, cutoff,
                limit = DeletionBatchRows(table)] {
    reading->found = FindUnusedSince(*store, *runs, from, cutoff, limit);
    reading->done.store(true, std::memory_order_release);
  });
}

}  // namespace paramo
