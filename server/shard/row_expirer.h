// Finds the rows that a primary deletes because they have not been updated.
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "absl/container/flat_hash_set.h"
#include "absl/functional/function_ref.h"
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

  // `now` is in seconds since 1970. `in_use` returns the keys of a table that
  // have an update on its way; those do not expire.
  Batch Next(const ShardTables& tables, uint32_t now,
             absl::FunctionRef<KeySet(TableId)> in_use);

 private:
  void FindDueTables(const ShardTables& tables, uint32_t now);

  uint32_t checked_ = 0;      // `now` of the last FindDueTables
  std::vector<TableId> due_;  // the last one is being scanned
  size_t slice_ = 0;
};

}  // namespace paramo
