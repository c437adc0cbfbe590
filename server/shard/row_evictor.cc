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
  if (memory_ != nullptr) generation_ = memory_->generation();
  for (const auto& [id, table] : tables) {
    table->SetSpill(spill_);
    table->UpdateBudget(shard_count_, memory_);
    if (table->budgeted()) budgeted_.push_back(table.get());
  }
}

Refusal RowEvictor::CheckMemory(const TableShard& table,
                                absl::Span<const Key> keys) const {
  const auto is_new = [&](Key key) {
    return table.Find(key) == nullptr && !table.IsCold(key);
  };
  if (memory_ != nullptr && memory_->exhausted() &&
      std::any_of(keys.begin(), keys.end(), is_new)) {
    return {
        absl::ResourceExhaustedError(absl::StrCat(
            "the server has no memory for new rows of table ",
            table.config().name, ": keys and indexes fill most of the ",
            memory_->capacity(), " bytes that --memory-limit leaves for rows")),
        wire::Reason::kRows};
  }
  const uint64_t budget = table.budget();
  const uint64_t over = BytesOverBudget(table);
  if (over == 0 || (over <= budget + kOverBudgetBytes && !overcommitted())) {
    return {};
  }
  return {absl::ResourceExhaustedError(absl::StrCat(
              "table ", table.config().name, " has ", table.resident_bytes(),
              " bytes of rows in memory, its budget for shard ", table.shard(),
              " is ", budget,
              ": changed rows have to reach the store first, which is slower")),
          wire::Reason::kOverloaded};
}

bool RowEvictor::MustWaitForStore() const {
  return overcommitted() && std::any_of(budgeted_.begin(), budgeted_.end(),
                                        [&](const auto* table) {
                                          return table->dirty_rows() > 0 &&
                                                 BytesOverBudget(*table) > 0;
                                        });
}

uint64_t RowEvictor::backlog_bytes_max() const {
  return memory_ == nullptr ? kUnlimited
                            : memory_->capacity() / 4 / shard_count_;
}

size_t RowEvictor::RowsToStore(const TableShard& table) const {
  const uint64_t over = BytesOverBudget(table);
  if (over == 0) return 0;
  // Without a margin, each small push would create a file. A larger margin
  // would store rows that change again before they are evicted.
  const uint64_t spare = table.budget() / 16;
  const size_t wanted = (over + spare) / table.layout().stride() + 1;
  return wanted - std::min(wanted, table.rows_in_flush());
}

RowEvictor::Result RowEvictor::EvictSome() {
  if (budgeted_.empty() && resident_rows_ == 0) return {};
  bool over = false, more = false;
  for (TableShard* table : budgeted_) {
    const uint64_t budget = table->budget();
    // The table keeps an eighth more slots for the rows that come next.
    if (memory_ != nullptr && memory_->used() > memory_->capacity() &&
        budget < memory_->capacity()) {
      more |= table->Shrink(budget + budget / 8, kEvictedAtOnce) > 0;
    }
    if (BytesOverBudget(*table) == 0) continue;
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
  return std::max(table.resident_bytes(), table.budget()) - table.budget();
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
