// Finds the evicted rows among the keys of several tables, with one RowFinder.
// Nothing is pinned, so a result holds until the shard next evicts.
#pragma once

#include "absl/container/inlined_vector.h"
#include "absl/functional/function_ref.h"
#include "absl/types/span.h"
#include "server/table/table_shard.h"

namespace paramo {

struct TableKeys {
  TableShard* table;
  absl::Span<const Key> keys;
};
using TableKeysList = absl::InlinedVector<TableKeys, 64>;

// Calls `visit` with the keys that TableShard::Pin would report as cold, for
// each part that has some. Returns false as soon as `visit` does.
bool ForEachCold(absl::Span<const TableKeys> parts,
                 absl::FunctionRef<bool(const TableKeys& cold)> visit);

inline bool NoneIsCold(absl::Span<const TableKeys> parts) {
  return ForEachCold(parts, [](const TableKeys&) { return false; });
}

}  // namespace paramo
