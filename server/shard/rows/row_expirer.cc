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

}  // namespace

struct RowExpirer::Reading {
  absl::StatusOr<StoredKeys> found;
  std::atomic<bool> done{false};  // released after `found` is written
  int waits = 0;                  // ticks spent waiting for the candidates
};

RowExpirer::Batch RowExpirer::Next(const ShardTables& tables, uint32_t now,
                                   InUse in_use) {
  // The last batch stayed pinned so that its record needed no second fetch.
  if (reading_ == nullptr) candidates_.Release();
  if (due_.empty() && tables.may_expire() &&
      (now != checked_ || FaultPointsAreOn())) {
    FindDueTables(tables, now);
  }
  if (due_.empty() && cold_due_.empty()) return {};
  if (IsFaultPointHeld("server.trim.step")) return {};
  Batch batch = NextCold(tables, now, in_use);
  return batch.keys.empty() ? NextResident(tables, now, in_use) : batch;
}

bool RowExpirer::HoldCandidates(const ShardTables& tables) {
  if (reading_ == nullptr || !reading_->done.load(std::memory_order_acquire)) {
    return false;
  }
  TableShard* table = tables.Find(cold_due_.front());
  if (table == nullptr || !reading_->found.ok()) return false;
  ColdRowLoader::HeldRows held = loader_.Hold(*table, reading_->found->keys);
  candidates_ = std::move(held.pins);
  loader_.Prefetch(held);
  return !held.cold.empty();
}

void RowExpirer::Reset() {
  cold_due_.clear();
  cold_from_ = 0;
  records_max_.reset();
  reading_ = nullptr;
  candidates_.Release();
}

void RowExpirer::Suspend() {
  if (scanning()) checked_ = 0;
  due_.clear();
  next_slot_ = 0;
  Reset();
}

void RowExpirer::FindDueTables(const ShardTables& tables, uint32_t now) {
  const auto is_due = [&](uint32_t period) {
    return now / period != checked_ / period ||
           IsFaultPointHeld("server.trim.scan");
  };
  for (const auto& [id, table] : tables.AllWithoutFinishing()) {
    if (table->config().expire_after_seconds == 0) continue;
    const uint32_t period =
        std::max(table->config().expire_after_seconds / 16, 1U);
    if (is_due(std::min(period, kResidentPeriodSecondsMax))) due_.push_back(id);
    if (is_due(period) && table->has_cold() && table->store() != nullptr &&
        !std::ranges::contains(cold_due_, id)) {
      cold_due_.push_back(id);
    }
  }
  checked_ = now;
}

RowExpirer::Batch RowExpirer::NextResident(const ShardTables& tables,
                                           uint32_t now, InUse in_use) {
  if (due_.empty()) return {};
  Batch batch{.table = due_.back(), .keys = {}};
  if (const TableShard* table = tables.Find(batch.table)) {
    const size_t most = DeletionBatchRows(*table);
    std::optional<KeySet> spared;
    const uint64_t end = next_slot_ + kRowsScannedAtOnce;
    table->ForEachExpired(next_slot_, end, now, [&](Key key) {
      if (batch.keys.size() == most) return;
      if (!spared) spared = in_use(batch.table);
      if (!spared->contains(key)) batch.keys.push_back(key);
    });
    if (batch.keys.size() == most) return batch;  // the slots may have more
    next_slot_ = end;
    for (const TableShard::Part part : TableShard::kParts) {
      if (end < table->pool(part).slots()) return batch;
    }
  }
  due_.pop_back();
  next_slot_ = 0;
  return batch;
}

// The store only names candidates, because a row may have changed since it was
// read. They are fetched and checked in memory.
RowExpirer::Batch RowExpirer::NextCold(const ShardTables& tables, uint32_t now,
                                       InUse in_use) {
  if (cold_due_.empty()) return {};
  Batch batch{.table = cold_due_.front(), .keys = {}};
  TableShard* table = tables.Find(batch.table);
  if (table != nullptr && table->config().expire_after_seconds == 0) {
    table = nullptr;  // altered during the scan
  }
  if (table != nullptr && reading_ == nullptr) {
    if (!IsOutgrown(*table) && !reader_.TryTakeTurn(*table)) return {};
    StartReading(*table, now);
  }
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
  cold_from_ = next.value_or(0);
  if (!next) {
    cold_due_.erase(cold_due_.begin());
    records_max_.reset();
  }
  return batch;
}

// Whether the table has grown during its scan, which must then not wait for
// turns. A margin of one batch keeps all shards from starting at once. It is
// not granted twice in a row, or the margins would add up without bound.
bool RowExpirer::IsOutgrown(const TableShard& table) {
  const uint64_t records = table.rows() + table.pending_keys();
  if (!records_max_) {
    const bool has_margin = !std::exchange(was_outgrown_, false);
    records_max_ = records + (has_margin ? DeletionBatchRows(table) : 0);
  }
  was_outgrown_ = was_outgrown_ || records > *records_max_;
  return records > *records_max_;
}

void RowExpirer::StartReading(const TableShard& table, uint32_t now) {
  reading_ = std::make_shared<Reading>();
  const uint32_t cutoff =
      now - std::min(now, table.config().expire_after_seconds);
  reader_.Read([reading = reading_, store = table.store(),
                runs = table.stored_runs(), from = cold_from_, cutoff,
                limit = DeletionBatchRows(table)] {
    reading->found = FindUnusedSince(*store, *runs, from, cutoff, limit);
    reading->done.store(true, std::memory_order_release);
  });
}

}  // namespace paramo
