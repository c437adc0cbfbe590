// Keeps the tables of one shard within their memory budgets.
#pragma once

#include <cstdint>
#include <vector>

#include "server/shard/refusal.h"
#include "server/shard/shard_tables.h"
#include "server/store/row_spill.h"

namespace paramo {

// Eviction never changes the values that are pulled, stored or compared.
// Threads: the shard's strand.
class RowEvictor {
 public:
  // With a null `spill`, evicted rows are only in the store.
  RowEvictor(uint32_t shard_count, const RowSpill* spill,
             ShardCounters& counters)
      : shard_count_(shard_count), spill_(spill), counters_(counters) {}

  // Must be called after a table is created, altered, dropped or replaced.
  void Track(const ShardTables& tables);
  // The tables that may have evicted rows.
  const std::vector<TableShard*>& budgeted() const { return budgeted_; }

  // Refuses pushes while too many changed rows wait for the store.
  Refusal CheckMemory(const TableShard& table) const;
  // How many dirty rows should be stored now so that they can be evicted.
  size_t RowsToStore(const TableShard& table) const;

  struct Result {
    bool more = false;         // another call can evict more rows
    bool needs_flush = false;  // only dirty rows are left to evict
  };
  // Evicts a bounded number of rows from each table above its budget.
  Result EvictSome();

 private:
  uint64_t BytesOverBudget(const TableShard& table) const;
  void CountResident();

  const uint32_t shard_count_;
  const RowSpill* const spill_;
  ShardCounters& counters_;
  std::vector<TableShard*> budgeted_;
  int64_t resident_rows_ = 0;  // as last added to the gauges
  int64_t resident_bytes_ = 0;
};

}  // namespace paramo
