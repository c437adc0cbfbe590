#include "server/shard/rows/largest_table.h"

#include "absl/strings/str_format.h"
#include "server/store/row_store.h"

namespace paramo {

absl::Status NameLargestTable(const absl::Status& status, const RowStore* store,
                              const ClusterView& view) {
  if (status.ok() || store == nullptr) return status;
  const StoredTableSize size = store->LargestTable();
  const TableConfig* table = view.FindTable(size.table);
  if (table == nullptr) return status;
  return {status.code(),
          absl::StrFormat("%s; the server's largest table is %s (%.1f MiB)",
                          status.message(), table->name,
                          static_cast<double>(size.bytes) / (1 << 20))};
}

}  // namespace paramo
