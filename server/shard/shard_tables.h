// The tables of one shard, and the totals over their rows.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "absl/container/btree_map.h"
#include "absl/container/flat_hash_map.h"
#include "common/clock/calendar.h"
#include "server/shard/counters.h"
#include "server/shard/section_task.h"
#include "server/table/table_shard.h"

namespace paramo {

// Holds replicated state: only applied records change tables and rows.
//
// A closed round may not have reached all its rows yet (closed_round.h). Every
// method that gives access to rows therefore finishes that round first, unless
// its name says otherwise. A table pointer that is kept while a later record is
// applied has no such guarantee.
//
// Threads: the shard's strand.
class ShardTables {
 public:
  ShardTables(ShardId shard, const Calendar& calendar, ShardCounters& counters)
      : shard_(shard), calendar_(calendar), counters_(counters) {}

  // Iterates over (id, table) in order of id, until a Put or Drop.
  auto begin() const {
    FinishRound();
    return tables_.begin();
  }
  auto end() const { return tables_.end(); }
  size_t size() const { return tables_.size(); }

  // Returns null if the shard has no such table.
  TableShard* Find(TableId id) const {
    FinishRound();
    return FindWithoutFinishing(id);
  }

  // These leave the round unfinished, so that a pull need not wait for it. The
  // caller may read configs and sizes, and the rows that it has passed through
  // ClosedRound::Select and ApplySelected.
  TableShard* FindWithoutFinishing(TableId id) const {
    return FindEntry(id).table;
  }
  const auto& AllWithoutFinishing() const { return tables_; }
  // Looks up the table of each part, so that EntryOf needs no lookup until a
  // table or its settings change.
  void Resolve(SectionTask& task) const;
  // Both pointers are null if the shard has no such table.
  TableEntry EntryOf(const SectionTask& task, const TablePart& part) const {
    return task.resolved_in == generation_ ? part.resolved
                                           : FindEntry(part.table());
  }
  TableShard* TableOf(const SectionTask& task, const TablePart& part) const {
    return EntryOf(task, part).table;
  }

  // Returns null if the shard has no such table.
  const TableConfig* ConfigOf(TableId id) const { return FindEntry(id).config; }
  // False if no table has had an expiry since the last Reset.
  bool may_expire() const { return may_expire_; }
  // Every table can take at least this many more rows.
  uint64_t least_room() const { return least_room_; }
  uint32_t DimOf(TableId id) const;  // 0: no such table
  void PrefetchTable(TableId id) const {
    if (const auto* table = FindWithoutFinishing(id)) table->PrefetchFields();
  }

  // Makes the next access to rows call `finish` first. Null cancels the call.
  void SetRoundFinisher(std::function<void()> finish) {
    finish_round_ = std::move(finish);
  }

  // Freeing a large table takes long, so `run` gets a job that does it.
  void FreeLargeTablesWith(std::function<void(std::function<void()>)> run) {
    run_in_background_ = std::move(run);
  }

  // Creates the table, or alters it if `config` is a newer version.
  void Put(const TableConfig& config, Lsn lsn);
  // Returns the last record that altered a table since this process started.
  Lsn newest_alter() const { return newest_alter_; }
  // See TableShard::ShareConfig.
  void Share(const std::shared_ptr<const TableConfig>& config);
  void Drop(TableId id, Lsn lsn);
  // Returns the last record that dropped a table since this process started.
  Lsn newest_drop() const { return newest_drop_; }
  // Replaces all tables with ones whose rows are already in the store.
  void Reset(std::vector<std::unique_ptr<TableShard>> tables);

  // Changes rows of several tables, and adds to the counters once at its end.
  class Update {
   public:
    explicit Update(ShardTables& tables);
    ~Update();
    Update(const Update&) = delete;
    Update& operator=(const Update&) = delete;

    // Calls TableShard::Apply, with `finder` unless that is null.
    void Apply(TableShard& table, std::span<const Key> keys,
               const float* const* grads, PushStamp stamp, RowFinder* finder);
    uint32_t rows_skipped() const { return total_.rows_skipped; }

   private:
    ShardTables& tables_;
    const uint32_t now_;  // the cluster's date; replicas do not compare it
    size_t rows_pushed_ = 0;
    ApplyResult total_;
  };

  // Counts the dirty rows of all tables. Code that changes a table's count
  // directly reports the difference.
  size_t dirty_rows() const { return dirty_rows_; }
  void AddDirtyRows(size_t rows) { dirty_rows_ += rows; }
  void RemoveDirtyRows(size_t rows) { dirty_rows_ -= rows; }

  // Rows read from the store may already contain the records up to this lsn.
  Lsn newest_stored() const { return newest_stored_; }
  void NoteStoredRow(Lsn lsn);
  // Returns the last record that deleted a row, here or at the rows' source.
  Lsn newest_deletion() const { return newest_deletion_; }
  void NoteStoredDeletion(Lsn lsn) {
    newest_deletion_ = lsn;
    NoteStoredRow(lsn);
  }

  // Returns the durability of records other than pushes, which is the strongest
  // of any table.
  Durability control_level() const {
    return levels_.empty() ? Durability::kSynced : levels_.rbegin()->first;
  }
  // Returns the size of all tables' records, including evicted ones.
  uint64_t live_bytes() const;

  // Sums a bounded number of further rows. Returns empty until all are summed.
  std::optional<uint64_t> Checksum();
  // Returns whether Checksum is known to have a value. Visits no table.
  bool summed() const { return summed_; }

 private:
  void FinishRound() const {
    if (finish_round_) std::exchange(finish_round_, nullptr)();
  }
  TableEntry FindEntry(TableId id) const {
    const auto entry = by_id_.find(id);
    return entry == by_id_.end() ? TableEntry() : entry->second;
  }
  void SetEntry(TableShard& table);
  void RemoveLevel(Durability level);
  void Free(std::unique_ptr<TableShard> table);

  const ShardId shard_;
  const Calendar& calendar_;
  ShardCounters& counters_;
  absl::btree_map<TableId, std::unique_ptr<TableShard>> tables_;
  absl::flat_hash_map<TableId, TableEntry> by_id_;  // the same tables
  uint64_t generation_ = 1;              // grows whenever by_id_ changes
  std::map<Durability, size_t> levels_;  // how many tables have each; never 0
  Lsn newest_stored_ = 0;
  Lsn newest_deletion_ = 0;
  Lsn newest_drop_ = 0;
  Lsn newest_alter_ = 0;
  size_t dirty_rows_ = 0;
  uint64_t least_room_ = kRowsPerShardTableMax;
  bool summed_ = false;
  std::optional<uint64_t> checksum_;  // empty after a change of rows or tables
  bool may_expire_ = false;
  // Mutable, because finishing does not change what any reader of rows sees.
  mutable std::function<void()> finish_round_;
  std::function<void(std::function<void()>)> run_in_background_;  // or null
};

}  // namespace paramo
