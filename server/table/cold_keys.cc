#include "server/table/cold_keys.h"
#include "absl/types/span.h"

#include <vector>

namespace paramo {

bool ForEachCold(absl::Span<const TableKeys> parts,
                 absl::FunctionRef<bool(const TableKeys&)> visit) {
  using Part = TableShard::Part;
  absl::InlinedVector<RowLookup, 64> lookups;
  for (const auto& [table, keys] : parts) {
    if (!table->has_cold()) continue;
    lookups.push_back({&table->pool(Part::kRows), keys, sizeof(Key)});
  }
  RowFinder finder(lookups);
  std::vector<Key> cold;
  for (const auto& [table, keys] : parts) {
    if (!table->has_cold()) continue;
    const RowPool& stubs = table->pool(Part::kStubs);
    cold.clear();
    for (const Key key : keys) {
      if (finder.Next() == kNoRow && stubs.Find(key) == kNoRow) {
        cold.push_back(key);
      }
    }
    table->KeepCold(cold, 0);
    if (!cold.empty() && !visit({table, cold})) return false;
  }
  return true;
}

}  // namespace paramo
