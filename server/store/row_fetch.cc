#include "server/store/row_fetch.h"

#include <algorithm>
#include <memory>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/store/runs/record.h"
#include "common/store/runs/run_lookup.h"
#include "server/store/row_store.h"

namespace paramo {

FetchedRows FetchRows(const RowStore& store, ShardId shard,
                      const ColdTables& tables) {
  std::vector<std::shared_ptr<const RunSet>> sets;  // keep the files alive
  std::vector<KeyLookup> lookups;
  std::vector<TableId> table_of;  // each lookup
  for (const auto& [table, keys] : tables) {
    sets.push_back(store.Runs(table, shard));
    for (const Key key : keys) lookups.push_back({sets.back()->runs, key});
    table_of.resize(lookups.size(), table);
  }
  FetchedRows fetched;
  fetched.rows.shard = shard;
  fetched.rows.rows.reserve(lookups.size());
  FindRecords(store.pages(), lookups, [&](size_t index, const auto& record) {
    const TableId table = table_of[index];
    const Key key = lookups[index].key;
    if (!record.ok()) {
      fetched.failed[{table, key}] = Annotate(
          record.status(),
          absl::StrCat("row ", key, " of table ", table, ", shard ", shard));
    } else if (!IsTombstone(*record)) {
      fetched.rows.AddRow(table, *record);
    }
  });
  std::ranges::sort(fetched.rows.rows, {}, [](const RowRecord& row) {
    return std::pair(row.table, row.key);
  });
  return fetched;
}

}  // namespace paramo
