// The tables of one shard, and the totals over their rows.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <vector>

#include "absl/container/btree_map.h"
#include "common/mem/prefetch.h"
#include "server/shard/counters.h"
#include "server/table/table_shard.h"

namespace paramo {

// Replicated state: only applied records change tables and rows.
// Threads: the shard's strand.
class ShardTables {
 public:
  ShardTables(ShardId shard, ShardCounters& counters)
      : shard_(shard), counters_(counters) {}

  // Iterates over (id, table) in order of id, until a Put or Drop.
  auto begin() const { return tables_.begin(); }
  auto end() const { return tables_.end(); }

  // Null if the shard has no such table.
  TableShard* Find(TableId id) const {
    const auto table = tables_.find(id);
    return table == tables_.end() ? nullptr : table->second.get();
  }
  // Overlaps the cache misses on a table's fields.
  [[gnu::always_inline]] void PrefetchTable(TableId id) const {
    if (const TableShard* table = Find(id)) Prefetch(table, sizeof(*table));
  }
  uint32_t DimOf(TableId id) const;  // 0: no such table

  // Creates the table, or alters it if `config` is a newer version.
  void Put(const TableConfig& config);
  void Drop(TableId id, Lsn lsn);
  // The last record that dropped a table since this process started.
  Lsn newest_drop() const { return newest_drop_; }
  // Replaces all tables with ones whose rows are already in the store.
  void Reset(std::vector<std::unique_ptr<TableShard>> tables);

  // TableShard::Apply, with counters. Returns the number of skipped rows.
  uint32_t Apply(TableShard& table, absl::Span<const Key> keys,
                 const float* const* grads, PushStamp stamp);

  // Dirty rows of all tables. Code that changes a table's count directly
  // reports the difference.
  size_t dirty_rows() const { return dirty_rows_; }
  void AddDirtyRows(size_t rows) { dirty_rows_ += rows; }
  void RemoveDirtyRows(size_t rows) { dirty_rows_ -= rows; }

  // Rows read from the store may already contain the records up to this lsn.
  Lsn newest_stored() const { return newest_stored_; }
  void NoteStoredRow(Lsn lsn);
  // The last record that deleted a row, here or where the rows came from.
  Lsn newest_deletion() const { return newest_deletion_; }
  void NoteStoredDeletion(Lsn lsn) {
    newest_deletion_ = lsn;
    NoteStoredRow(lsn);
  }

  // Durability of records other than pushes: the strongest of any table.
  Durability control_level() const { return control_level_; }
  // Of the records of all tables, cold ones included.
  uint64_t live_bytes() const;

  // Empty until all rows are summed; each call sums a bounded number more.
  std::optional<uint64_t> Checksum();

 private:
  void UpdateControlLevel();

  const ShardId shard_;
  ShardCounters& counters_;
  absl::btree_map<TableId, std::unique_ptr<TableShard>> tables_;
  Durability control_level_ = Durability::kSynced;
  Lsn newest_stored_ = 0;
  Lsn newest_deletion_ = 0;
  Lsn newest_drop_ = 0;
  size_t dirty_rows_ = 0;
};

}  // namespace paramo
