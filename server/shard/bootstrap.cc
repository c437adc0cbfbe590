#include "server/shard/bootstrap.h"

#include <algorithm>

namespace paramo {
namespace {

void AddRecord(std::string& bytes, absl::Span<const uint8_t> record) {
  bytes.append(reinterpret_cast<const char*>(record.data()), record.size());
}

}  // namespace

absl::Status ReadCheckpointRows(const ShardTables& tables,
                                CheckpointCursor& checkpoint, size_t bytes_max,
                                CheckpointRows& rows) {
  size_t bytes = 0;
  while (!checkpoint.tables.empty() && bytes < bytes_max) {
    const TableId id = checkpoint.tables.back();
    const TableShard* table = tables.Find(id);
    if (table != nullptr && rows.table != 0 && rows.table != id) break;
    if (table != nullptr && checkpoint.next_row == 0) {
      checkpoint.by_key = table->budgeted();
      if (checkpoint.by_key) {
        table->ForEachKey([&](Key key) { checkpoint.keys.push_back(key); });
      }
    }
    const uint64_t end = table == nullptr    ? 0
                         : checkpoint.by_key ? checkpoint.keys.size()
                                             : table->row_numbers();
    if (checkpoint.next_row >= end) {
      checkpoint.tables.pop_back();
      checkpoint.next_row = 0;
      checkpoint.keys.clear();
      continue;
    }
    if (!checkpoint.by_key && table->budgeted()) {
      return absl::AbortedError("a table got a memory budget meanwhile");
    }
    rows.table = id;
    bytes += table->layout().record_bytes();
    const uint64_t next = checkpoint.next_row++;
    if (!checkpoint.by_key) {
      AddRecord(rows.bytes, table->RecordAt(next));
    } else if (table->IsCold(checkpoint.keys[next])) {
      rows.cold.push_back(checkpoint.keys[next]);
    } else {
      const auto* row = table->Find(checkpoint.keys[next]);
      AddRecord(rows.bytes, {reinterpret_cast<const uint8_t*>(row),
                             table->layout().record_bytes()});
    }
  }
  std::sort(rows.cold.begin(), rows.cold.end());
  return absl::OkStatus();
}

}  // namespace paramo
