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
      checkpoint.by_key = table->budgeted() || table->config().admit_after > 1;
      if (checkpoint.by_key) {
        const auto add = [&](Key key) { checkpoint.keys.push_back(key); };
        table->ForEachKey(add);
        table->ForEachPendingKey(add);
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
      AddRecord(rows.bytes, table->ReadRecord(checkpoint.keys[next]));
    }
  }
  rows.newest_deletion = tables.newest_deletion();
  std::sort(rows.cold.begin(), rows.cold.end());
  return absl::OkStatus();
}

}  // namespace paramo
