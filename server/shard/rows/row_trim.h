// Chooses the records that one table shard drops to keep its limit.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "absl/container/flat_hash_set.h"
#include "server/table/row_age.h"
#include "server/table/table_shard.h"

namespace paramo {

// Trims either the rows or the pending keys, in passes over memory and then the
// store. A pass drops the records up to a cutoff age, and samples the others
// for the next cutoff. The first pass only samples.
//
// Invariants:
//   1. A pass begins only above the limit, and aims at 15/16 of it.
//   2. No record is dropped at or below 7/8 of the limit.
//   3. The ceiling for new keys rises as records are examined, so a push waits
//      for a part of a pass and not for all of it. It falls as they are
//      dropped.
//
// Threads: the shard's strand. It does no I/O.
class RowTrim {
 public:
  using KeySet = absl::flat_hash_set<Key>;

  // `table` outlives every call.
  RowTrim(const TableShard& table, TableShard::Part part, uint64_t limit);

  const TableShard& table() const { return *table_; }
  uint64_t limit() const { return limit_; }

  // Whether new keys must wait until records have been dropped.
  bool IsFull() const { return !stuck_ && count() > ceiling_; }
  // Whether that may soon be so.
  bool IsNearlyFull() const;

  // Begins a pass if one is due at `now`, in seconds, and returns whether one
  // is running. All keys that were returned before must have been deleted.
  bool Continue(uint32_t now);
  // Whether the pass needs TakeStored next, or else TakeResident.
  bool reads_store() const { return stored_from_.has_value(); }

  // Both return keys to delete, and skip those in `spared`.
  // This one counts `looks` down by the work that it does.
  std::vector<Key> TakeResident(const KeySet& spared, int64_t& looks);
  // `found` answers NextQuery. Old keys that are not in memory are skipped.
  std::vector<Key> TakeStored(const StoredAges& found, const KeySet& spared);
  AgeQuery NextQuery() const;

  // Abandons the pass after an error, and tries again later.
  void Postpone(uint32_t now);

 private:
  uint64_t count() const;
  void Visit(uint32_t row, const KeySet& spared, std::vector<Key>& dropped);
  void NoteProgress(uint64_t examined, uint64_t dropped);
  void EndPass();

  const TableShard* table_;
  TableShard::Part part_;
  uint64_t limit_;
  uint64_t ceiling_;
  uint64_t ceiling_max_;
  // The last pass found nothing that it may drop. Waiting could then block the
  // round that uses the records.
  bool stuck_ = false;
  uint32_t retry_at_ = 0;

  bool running_ = false;
  std::optional<RowAge> cutoff_;
  AgeSample sample_;
  uint64_t slots_left_ = 0;  // counts down, as RowPool::Shrink moves records
  std::optional<Key> stored_from_;
};

}  // namespace paramo
