#include "server/shard/row_evictor.h"

#include <algorithm>

#include "absl/strings/str_cat.h"

namespace paramo {
namespace {

constexpr size_t kEvictedAtOnce = 512;  // 0.1 ms of the strand
constexpr uint64_t kSpareRows = 32;
// While its rows are being stored, a table may use twice its budget plus this.
constexpr uint64_t kOverBudgetBytes = uint64_t{1} << 20;

}  // namespace

void RowEvictor::Track(const ShardTables& tables) {
  budgeted_.clear();
  for (const auto& [id, table] : tables) {
    table->SetSpill(spill_);
    if (table->budgeted()) budgeted_.push_back(table.get());
  }
}

Refusal RowEvictor::CheckMemory(const TableShard& table) const {
  const uint64_t budget = BudgetOf(table.config(), shard_count_);
  if (table.config().memory_budget == 0 ||
      table.resident_bytes() <= 2 * budget + kOverBudgetBytes) {
    return {};
  }
  return {absl::ResourceExhaustedError(absl::StrCat(
              "table ", table.config().name, " has ", table.resident_bytes(),
              " bytes of rows in memory, its budget for shard ", table.shard(),
              " is ", budget,
              ": changed rows have to reach the store first, which is slower")),
          wire::Reason::kOverloaded};
}

size_t RowEvictor::RowsToStore(const TableShard& table) const {
  const uint64_t over = BytesOverBudget(table);
  if (over == 0) return 0;
  // Without a margin, each small push would create a file. A larger margin
  // would store rows that change again before they are evicted.
  const uint64_t spare = BudgetOf(table.config(), shard_count_) / 16;
  const size_t wanted = (over + spare) / table.layout().stride() + 1;
  return wanted - std::min(wanted, table.rows_in_flush());
}

RowEvictor::Result RowEvictor::EvictSome() {
  if (budgeted_.empty() && resident_rows_ == 0) return {};
  bool over = false, more = false;
  for (TableShard* table : budgeted_) {
    if (BytesOverBudget(*table) == 0) continue;
    const uint64_t budget = BudgetOf(table->config(), shard_count_);
    // The margin avoids an eviction after every request.
    const uint64_t spare =
        std::min(budget / 64, kSpareRows * table->layout().stride());
    const size_t evicted = table->Evict(budget - spare, kEvictedAtOnce);
    counters_.rows_evicted.Add(evicted);
    if (BytesOverBudget(*table) == 0) continue;
    more = more || evicted > 0;
    over = over || (evicted == 0 && table->dirty_rows() > 0);
  }
  CountResident();
  return {.more = more, .needs_flush = over};
}

uint64_t RowEvictor::BytesOverBudget(const TableShard& table) const {
  const uint64_t budget = BudgetOf(table.config(), shard_count_);
  if (table.config().memory_budget == 0 || table.resident_bytes() <= budget)
    return 0;
  return table.resident_bytes() - budget;
}

void RowEvictor::CountResident() {
  int64_t rows = 0, bytes = 0;
  for (const TableShard* table : budgeted_) {
    rows += static_cast<int64_t>(table->resident_rows());
    bytes += static_cast<int64_t>(table->resident_bytes());
  }
  counters_.resident_rows.Add(rows - resident_rows_);
  counters_.resident_bytes.Add(bytes - resident_bytes_);
  resident_rows_ = rows;
  resident_bytes_ = bytes;
}

}  // namespace paramo
