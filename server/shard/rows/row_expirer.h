// Finds the rows that a primary deletes because they have not been updated.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <vector>

#include "absl/container/flat_hash_set.h"
#include "absl/functional/function_ref.h"
#include "server/shard/rows/cold_row_loader.h"
#include "server/shard/rows/expiry_lag.h"
#include "server/shard/rows/expiry_scans.h"
#include "server/shard/rows/paced_reader.h"
#include "server/shard/shard_tables.h"

namespace paramo {

// Scans each table with an expiry periodically, a little per call. Only the
// resulting delete records are replicated. Threads: the shard's strand.
class RowExpirer {
 public:
  struct Batch {
    TableId table = 0;
    std::vector<Key> keys;  // empty: nothing to delete now
  };
  using KeySet = absl::flat_hash_set<Key>;
  using InUse = absl::FunctionRef<KeySet(TableId)>;

  RowExpirer(ColdRowLoader& loader, PacedReader reader, ExpiryLag& lag)
      : loader_(loader), reader_(reader), lag_(lag) {}
  ~RowExpirer() { Reset(); }
  RowExpirer(const RowExpirer&) = delete;
  RowExpirer& operator=(const RowExpirer&) = delete;

  // `now` is in seconds since 1970. `in_use` returns the keys of a table that
  // have an update on its way; those do not expire.
  Batch Next(const ShardTables& tables, uint32_t now, InUse in_use);

  // Pins the cold rows that are being checked, as far as they have been
  // fetched, and requests the others. Returns whether the loader is still
  // fetching some. Call it after every fetch, before eviction can take the rows
  // again.
  bool HoldCandidates(const ShardTables& tables);

  bool scanning() const { return !resident_.empty() || !stored_.empty(); }

  // Abandons the scans in progress, and releases their rows. The next call of
  // Next repeats them.
  void Reset();

 private:
  struct Reading;

  void FindDueTables(const ShardTables& tables, uint32_t now);
  void ReportLag(const ShardTables& tables, uint32_t now);
  Batch NextResident(const ShardTables& tables, uint32_t now, InUse in_use);
  Batch NextCold(const ShardTables& tables, uint32_t now, InUse in_use);
  std::optional<TableId> ChooseColdTable(const ShardTables& tables);
  bool IsOutgrown(TableId id, const TableShard& table);
  void StartReading(TableId id, const TableShard& table, uint32_t now);

  ColdRowLoader& loader_;
  PacedReader reader_;
  ExpiryLag& lag_;
  uint32_t checked_ = 0;     // `now` of the last FindDueTables
  bool is_lagging_ = false;  // `lag_` has an entry for this shard

  ExpiryScans resident_;
  ExpiryScans stored_;
  absl::flat_hash_set<TableId> outgrown_;  // during their latest scan on disk
  std::shared_ptr<Reading> reading_;       // shared with the reading thread
  RowPins candidates_;
};

}  // namespace paramo
