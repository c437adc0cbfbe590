#include "server/store/row_fetch.h"

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "server/store/row_store.h"
#include "server/store/runs/run_reader.h"

namespace paramo {

FetchedRows FetchRows(const RowStore& store, ShardId shard,
                      const ColdTables& tables) {
  FetchedRows fetched;
  fetched.rows.shard = shard;
  for (const auto& [table, keys] : tables) {
    RunLookup lookup(store.pages(), store.Runs(table, shard));
    for (const Key key : keys) {
      const absl::StatusOr<absl::string_view> record = lookup.Find(key);
      if (!record.ok()) {
        fetched.failed[{table, key}] = Annotate(
            record.status(),
            absl::StrCat("row ", key, " of table ", table, ", shard ", shard));
      } else if (!record->empty()) {
        fetched.rows.AddRow(table, *record);
      }
    }
  }
  return fetched;
}

}  // namespace paramo
