#include "server/shard/rows/row_evictor.h"

#include <algorithm>
#include <span>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/limits.h"

namespace paramo {
namespace {

constexpr size_t kEvictedAtOnce = 512;  // 0.1 ms of the strand
constexpr uint64_t kSpareRows = 32;
// While its rows are being stored, a table may use twice its budget plus this.
constexpr uint64_t kOverBudgetBytes = uint64_t{1} << 20;

// The memory for stubs that record that a key is not stored. Later records
// reuse them.
constexpr uint64_t kLookupStubBytes = uint64_t{32} << 10;

// The memory of a table without rows on one shard: the object, its
// configuration, its empty indexes and its snapshot tracker.
constexpr uint64_t kEmptyTableBytes = sizeof(TableShard) + 1024;

using Part = TableShard::Part;

uint64_t BytesOverBudget(const TableShard& table, Part part) {
  const uint64_t budget = table.budget(part);
  return std::max(table.pool(part).resident_bytes(), budget) - budget;
}

// Returns the bytes over the budget that cannot be evicted until stored.
uint64_t UnstoredExcess(const TableShard& table, Part part) {
  const RowPool& pool = table.pool(part);
  return std::min<uint64_t>(BytesOverBudget(table, part),
                            (pool.dirty() + pool.in_flush()) * pool.stride());
}

// Returns the unstored excess relative to its limit. Above 1, pushes are
// refused.
double Overdraft(const TableShard& table, Part part) {
  const uint64_t over = UnstoredExcess(table, part);
  if (over == 0) return 0;
  return static_cast<double>(over) /
         static_cast<double>(table.budget(part) + kOverBudgetBytes);
}

bool Evicts(const TableShard& table, Part part) {
  return table.cold(part) > 0 || BytesOverBudget(table, part) > 0;
}

}  // namespace

void RowEvictor::Track(const ShardTables& tables) {
  budgeted_.clear();
  settled_ = false;
  if (memory_ != nullptr) generation_ = memory_->generation();
  for (const auto& [id, table] : tables.AllWithoutFinishing()) Add(*table);
  ChargeTables(tables.size());
}

void RowEvictor::Track(const ShardTables& tables, TableShard& table) {
  std::erase(budgeted_, &table);
  settled_ = false;
  Add(table);
  ChargeTables(tables.size());
}

void RowEvictor::Forget(const ShardTables& tables, const TableShard& table) {
  std::erase(budgeted_, &table);
  settled_ = false;
  ChargeTables(tables.size() - 1);
}

void RowEvictor::Add(TableShard& table) {
  table.SetStore(store_);
  table.UpdateBudget(shard_count_, memory_);
  if (table.budgeted()) budgeted_.push_back(&table);
}

void RowEvictor::ChargeTables(size_t count) {
  if (memory_ == nullptr) return;
  if (!tables_account_) tables_account_.emplace(*memory_);
  tables_account_->Set({.overhead = count * kEmptyTableBytes});
}

MemoryNeed RowEvictor::EstimateNeed(const ShardTables& tables) {
  MemoryNeed need;
  for (const auto& [id, table] : tables.AllWithoutFinishing()) {
    need.fixed += kEmptyTableBytes;
    for (const Part part : TableShard::kParts) {
      need += table->EstimateNeed(part);
    }
  }
  return need;
}

Refusal RowEvictor::CheckNewKeys(const TableShard& table,
                                 std::span<const Key> keys,
                                 bool is_admitted) const {
  const auto is_new = [&](Key key) {
    return table.Find(key) == nullptr && !table.MayBeCold(key);
  };
  const bool is_injected =
      is_admitted && IsFaultPointHeld("server.step.no_memory");
  if (memory_ != nullptr && (memory_->exhausted() || is_injected) &&
      std::any_of(keys.begin(), keys.end(), is_new)) {
    return {
        absl::ResourceExhaustedError(absl::StrCat(
            "the server has no memory for new rows of table ",
            table.config().name,
            ": indexes and the tables' fixed costs fill most of the ",
            memory_->planned(), " bytes that --memory-limit leaves for rows")),
        wire::Reason::kRows};
  }
  return {};
}

bool RowEvictor::HasRoomForSteps() const {
  return memory_ == nullptr || (memory_->has_room_for_steps() &&
                                !IsFaultPointHeld("server.step.no_allowance"));
}

Refusal RowEvictor::CheckUnstoredRows(const TableShard& table) const {
  if (!table.budgeted()) return {};
  for (const Part part : TableShard::kParts) {
    const double overdraft = Overdraft(table, part);
    if (overdraft == 0 || (overdraft <= 1 && !overcommitted())) continue;
    return {
        absl::ResourceExhaustedError(absl::StrCat(
            "table ", table.config().name, " has ",
            table.pool(part).resident_bytes(),
            " bytes of rows in memory, its budget for shard ", table.shard(),
            " is ", table.budget(part),
            ": changed rows must reach the store first; if this lasts, push "
            "more slowly, or raise ",
            table.slot_budget(part) == kUnlimited ? "the table's memory budget"
                                                  : "--memory-limit")),
        wire::Reason::kOverloaded};
  }
  return {};
}

bool RowEvictor::MustWaitForStore() const {
  if (!overcommitted()) return false;
  for (const TableShard* table : budgeted_) {
    for (const Part part : TableShard::kParts) {
      if (table->pool(part).dirty() > 0 && BytesOverBudget(*table, part) > 0) {
        return true;
      }
    }
  }
  return false;
}

uint64_t RowEvictor::unapplied_bytes_max() const {
  return memory_ == nullptr ? kUnlimited
                            : memory_->burst_bytes() / shard_count_;
}

uint64_t RowEvictor::backlog_bytes_max() const {
  return memory_ == nullptr ? kUnlimited
                            : memory_->capacity() / 4 / shard_count_;
}

size_t RowEvictor::RowsToStore(const TableShard& table, Part part) const {
  if (!Evicts(table, part)) return 0;
  const bool takes_memory_back = memory_ != nullptr &&
                                 memory_->capacity() < memory_->planned() &&
                                 memory_->pressure() > 0;
  return RecordsToStore(table.StateOf(part), takes_memory_back);
}

size_t RowEvictor::BytesToStore(size_t rows_max) const {
  size_t bytes = 0;
  for (const TableShard* table : budgeted_) {
    for (const Part part : TableShard::kParts) {
      const RowPool& pool = table->pool(part);
      const size_t rows =
          std::min({RowsToStore(*table, part), pool.dirty(), rows_max});
      bytes += rows * pool.record_bytes();
      rows_max -= rows;
    }
  }
  return std::min(bytes, kFlushShardBytesMax);
}

RowEvictor::Result RowEvictor::EvictSome() {
  if (budgeted_.empty() && resident_rows_ == 0) return {};
  const bool shrinks = keeps_free_slots_ && lacks_memory();
  if (std::exchange(settled_, true) && !shrinks) {
    return {.flush_need = flush_need_};
  }
  keeps_free_slots_ = false;
  Result result;
  for (const TableShard* table : budgeted_) table->PrefetchFields();
  for (TableShard* table : budgeted_) {
    for (const Part part : TableShard::kParts) EvictFrom(*table, part, result);
  }
  flush_need_ = result.flush_need;
  CountResident();
  return result;
}

void RowEvictor::SetStoring(bool storing) {
  if (memory_ != nullptr && std::exchange(storing_, storing) != storing) {
    memory_->AddShardsStoring(storing ? 1 : -1);
  }
}

void RowEvictor::EvictFrom(TableShard& table, Part part, Result& result) {
  const RowPool& pool = table.pool(part);
  if (pool.slots() == 0) return;
  if (FaultPointsAreOn() && BytesOverBudget(table, part) > 0 &&
      IsFaultPointHeld("server.evict.step")) {
    settled_ = false;
    return;
  }
  const uint64_t budget = table.budget(part);
  if (part == Part::kStubs && table.config().admit_after <= 1 &&
      table.pending_keys() == 0) {
    const uint64_t kept = kLookupStubBytes + pool.dirty() * pool.stride();
    table.Evict(kept, kEvictedAtOnce, part);
    if (pool.resident_bytes() > kept) settled_ = false;
  }
  FlushNeed need =
      Evicts(table, part) ? NeedOfFlush(table.StateOf(part)) : FlushNeed::kNone;
  if (BytesOverBudget(table, part) > 0) {
    // The margin avoids an eviction after every request.
    const uint64_t spare = std::min(budget / 64, kSpareRows * pool.stride());
    const size_t evicted = table.Evict(budget - spare, kEvictedAtOnce, part);
    counters_.rows_evicted.Add(evicted);
    if (BytesOverBudget(table, part) > 0) {
      settled_ = false;
      result.more |= evicted > 0;
      if (evicted == 0 && pool.dirty() > 0) need = FlushNeed::kUrgent;
    }
  }
  ReleaseSlots(table, part, result);
  result.flush_need = std::max(result.flush_need, need);
  result.storing |= UnstoredExcess(table, part) > 0;
  // Counts only what flushing can relieve, beyond the first quarter.
  if (pool.dirty() + pool.in_flush() == pool.size() ||
      need == FlushNeed::kUrgent) {
    const double overdraft = Overdraft(table, part);
    result.pressure = std::max(
        {result.pressure, (overdraft - 0.25) / 0.75,
         overdraft > 0 && memory_ != nullptr ? memory_->pressure() : 0});
  }
}

// A pool within a budget of its own keeps its free slots while the server has
// the memory.
void RowEvictor::ReleaseSlots(TableShard& table, Part part, Result& result) {
  const RowPool& pool = table.pool(part);
  // The pool may have grown since its budget was set.
  uint64_t bytes =
      std::max(table.slot_budget(part),
               std::min(pool.resident_bytes(), table.budget(part)));
  if (bytes == kUnlimited &&
      pool.slots() * pool.stride() > table.budget(part)) {
    keeps_free_slots_ = true;
    if (lacks_memory()) bytes = table.budget(part);
  }
  if (pool.slots() * pool.stride() <= bytes &&
      !pool.arena().has_oversized_block()) {
    return;
  }
  const bool released = table.Shrink(bytes, kEvictedAtOnce, part) > 0;
  if (pool.slots() * pool.stride() <= bytes) return;
  settled_ = false;
  result.more |= released;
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
