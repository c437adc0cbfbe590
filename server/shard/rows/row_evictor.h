// Keeps the tables of one shard within their memory budgets and their share of
// the server's memory.
#pragma once

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "server/shard/refusal.h"
#include "server/shard/shard_tables.h"
#include "server/table/memory/memory_policy.h"

namespace paramo {

// Eviction never changes the values that are pulled, stored or compared.
// Threads: the shard's strand.
class RowEvictor {
 public:
  // For a null `store`, see TableShard::SetStore.
  // With a null `memory`, the server has no limit.
  RowEvictor(uint32_t shard_count, const RowStore* store, RowMemory* memory,
             ShardCounters& counters)
      : shard_count_(shard_count),
        store_(store),
        memory_(memory),
        counters_(counters) {}
  ~RowEvictor() { SetStoring(false); }
  RowEvictor(const RowEvictor&) = delete;
  RowEvictor& operator=(const RowEvictor&) = delete;

  // Must be called after a table is created, altered, dropped or replaced.
  void Track(const ShardTables& tables);
  // The same after only `table` was created or altered.
  void Track(const ShardTables& tables, TableShard& table);
  // Instead of Track, just before `table` is dropped.
  void Forget(const ShardTables& tables, const TableShard& table);
  // Calls Track if the server's memory has been divided again.
  void Refresh(const ShardTables& tables) {
    if (memory_ != nullptr && memory_->generation() != generation_) {
      Track(tables);
    }
  }
  // The tables that may have evicted rows.
  const std::vector<TableShard*>& budgeted() const { return budgeted_; }

  // What another replica of `tables` would take, without the store's indexes.
  static MemoryNeed EstimateNeed(const ShardTables& tables);

  // Whether the two checks below would pass for any table and keys.
  bool RefusesNothing() const {
    return budgeted_.empty() && (memory_ == nullptr || !memory_->exhausted());
  }
  // Refuses a push that adds keys when eviction cannot make room for them.
  Refusal CheckNewKeys(const TableShard& table, std::span<const Key> keys,
                       bool is_admitted) const;
  // Returns whether an admitted step is accepted despite that refusal.
  bool HasRoomForSteps() const;
  // Refuses a push while too many changed rows wait for the store. Rows that
  // are only pinned do not count, so a flush always ends the refusal.
  Refusal CheckUnstoredRows(const TableShard& table) const;
  // Whether committed records, which cannot be refused, must wait until changed
  // rows are stored.
  bool MustWaitForStore() const;
  // Bytes of unapplied records above which a follower takes no more.
  uint64_t unapplied_bytes_max() const;
  // Bytes of rows that the shard may load before they are needed.
  uint64_t backlog_bytes_max() const;
  // How many dirty rows should be stored now so that they can be evicted.
  size_t RowsToStore(const TableShard& table, TableShard::Part part) const;
  // The size of the first `rows_max` such rows of all tables.
  size_t BytesToStore(size_t rows_max) const;

  struct Result {
    bool more = false;  // another call can evict more rows
    FlushNeed flush_need = FlushNeed::kNone;  // the highest of any table
    bool storing = false;                     // a flush would release memory
    double pressure = 0;                      // see FlushSource::MemoryPressure
  };
  // Evicts a bounded number of rows from each table above its budget.
  Result EvictSome();
  // Whether EvictSome has left nothing to do.
  bool settled() const { return settled_; }
  // Must be called when records may have been added, changed or stored.
  void NoteChange() { settled_ = false; }
  // Tells the server whether this shard is about to release memory by a flush.
  void SetStoring(bool storing);

 private:
  void Add(TableShard& table);
  void ChargeTables(size_t count);
  void EvictFrom(TableShard& table, TableShard::Part part, Result& result);
  bool lacks_memory() const {
    return memory_ != nullptr && memory_->used() > memory_->capacity();
  }
  void ReleaseSlots(TableShard& table, TableShard::Part part, Result& result);
  bool overcommitted() const {
    return memory_ != nullptr && memory_->overcommitted();
  }
  void CountResident();

  const uint32_t shard_count_;
  const RowStore* const store_;
  RowMemory* const memory_;
  ShardCounters& counters_;
  uint64_t generation_ = 0;  // of memory_, at the last Track
  std::vector<TableShard*> budgeted_;
  std::optional<RowMemory::Account> tables_account_;
  bool storing_ = false;
  bool settled_ = false;
  bool keeps_free_slots_ = false;            // that the server may need later
  FlushNeed flush_need_ = FlushNeed::kNone;  // of the last visit
  int64_t resident_rows_ = 0;                // as last added to the gauges
  int64_t resident_bytes_ = 0;
};

}  // namespace paramo
