#include "server/store/row_fetch.h"

#include <algorithm>
#include <memory>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/store/runs/record.h"
#include "common/store/runs/run_lookup.h"
#include "server/store/row_store.h"

namespace paramo {
namespace {

constexpr size_t kNotFound = SIZE_MAX;

// The tables of a fetch may differ in width, so the guess has a bound.
void ReserveLike(absl::string_view record, size_t count, ShardFlush& rows) {
  constexpr size_t kGuessedBytesMax = size_t{256} << 10;
  rows.rows.reserve(count);
  rows.arena.reserve(std::min(count * record.size(), kGuessedBytesMax));
}

}  // namespace

FetchedRows FetchRows(const RowStore& store, ShardId shard,
                      const ColdTables& tables) {
  std::vector<std::shared_ptr<const RunSet>> sets;  // keep the files alive
  std::vector<KeyLookup> lookups;
  std::vector<TableId> table_of;  // each lookup
  size_t key_count = 0;
  for (const auto& [table, keys] : tables) key_count += keys.size();
  sets.reserve(tables.size());
  lookups.reserve(key_count);
  table_of.reserve(key_count);
  for (const auto& [table, keys] : tables) {
    sets.push_back(store.Runs(table, shard));
    for (const Key key : keys) lookups.push_back({sets.back()->runs, key});
    table_of.resize(lookups.size(), table);
  }
  FetchedRows fetched;
  fetched.rows.shard = shard;
  std::vector<RowRecord>& rows = fetched.rows.rows;
  std::vector<size_t> row_of(key_count, kNotFound);  // each lookup
  FindRecords(store.pages(), lookups, [&](size_t index, const auto& record) {
    const TableId table = table_of[index];
    const Key key = lookups[index].key;
    if (!record.ok()) {
      fetched.failed[{table, key}] = Annotate(
          record.status(),
          absl::StrCat("row ", key, " of table ", table, ", shard ", shard));
    } else if (!IsTombstone(*record)) {
      if (rows.empty()) ReserveLike(*record, key_count, fetched.rows);
      row_of[index] = rows.size();
      fetched.rows.AddRow(table, *record);
    }
  });
  std::vector<RowRecord> ordered;
  ordered.reserve(rows.size());
  for (const size_t row : row_of) {
    if (row != kNotFound) ordered.push_back(rows[row]);
  }
  rows = std::move(ordered);
  return fetched;
}

}  // namespace paramo
