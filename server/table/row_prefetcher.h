// Overlaps the cache misses of lookups in several tables. A RowFinder does that
// within one list of keys, but a bundle has only a few keys for each table.
#pragma once

#include <cstddef>

#include "absl/container/inlined_vector.h"
#include "absl/types/span.h"
#include "common/base/ids.h"

namespace paramo {

class TableShard;

// Only loads memory into the cache, so it never changes a result.
// Life: one pass over the lists, whose tables and keys outlive it.
class RowPrefetcher {
 public:
  enum class Use { kRead, kUpdate };
  explicit RowPrefetcher(Use use) : use_(use) {}

  // Adds a list of keys. Lists are used in the order of these calls.
  void Add(const TableShard& table, absl::Span<const Key> keys);

  // Call it before using the next list of `table`. If that list is not loaded
  // yet, it loads a batch of lists from there on.
  void Before(const TableShard& table);

 private:
  struct List {
    const TableShard* table;
    absl::Span<const Key> keys;
  };

  void Load(absl::Span<const List> lists) const;

  const Use use_;
  absl::InlinedVector<List, 64> lists_;
  size_t next_ = 0;
  size_t loaded_ = 0;  // lists
};

}  // namespace paramo
