// Keeps the tables of a shard within their max_rows (docs/internals/tables.md).
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <span>
#include <utility>
#include <vector>

#include "server/shard/refusal.h"
#include "server/shard/rows/row_expirer.h"
#include "server/shard/rows/row_trim.h"

namespace paramo {

// Runs the tables' trims in turn, a little per call, and reads the store for
// one of them at a time. Only a primary uses it, and only the resulting delete
// records are replicated. Threads: the shard's strand.
class RowLimiter {
 public:
  RowLimiter(const ShardTables& tables, uint32_t shard_count,
             ColdRowLoader& loader, PacedReader reader)
      : tables_(tables),
        shard_count_(shard_count),
        loader_(loader),
        reader_(reader) {}

  // Call it at a takeover, and after a table is created, altered or dropped.
  void Track(TableId id);
  // Forgets all tables, and releases their rows.
  void Reset();

  // Errors: RESOURCE_EXHAUSTED, kOverloaded  the table must drop rows before it
  //                                          takes keys that are not in memory
  Refusal CheckNewKeys(const TableShard& table,
                       std::span<const Key> keys) const;

  // Returns whether Next has work. The batches of the last Next must have been
  // applied. `now` is in seconds.
  bool Continue(uint32_t now);
  std::vector<RowExpirer::Batch> Next(uint32_t now, RowExpirer::InUse in_use);

  bool has_limits() const { return !trims_.empty(); }
  bool running() const { return !running_.empty(); }

  // As RowExpirer::HoldCandidates.
  bool HoldCandidates();

 private:
  using TrimId = std::pair<TableId, TableShard::Part>;
  struct Reading;

  // The running trims of one phase, starting with the one after `last`.
  std::vector<TrimId> TurnsAfter(TrimId last, bool reads_store) const;
  void StartReading();
  RowExpirer::Batch FinishReading(uint32_t now, RowExpirer::InUse in_use);

  const ShardTables& tables_;
  const uint32_t shard_count_;
  ColdRowLoader& loader_;
  PacedReader reader_;

  std::map<TrimId, RowTrim> trims_;
  std::vector<TrimId> running_;  // as of Continue; ascending
  TrimId last_scanned_;
  TrimId last_read_;
  std::shared_ptr<Reading> reading_;  // shared with the reading thread
  RowPins candidates_;
  RowPins dropping_;  // so that their record needs no second fetch
};

}  // namespace paramo
