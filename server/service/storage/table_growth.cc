#include "server/service/storage/table_growth.h"

#include <algorithm>
#include <utility>

namespace paramo {
namespace {

double FillOf(uint64_t used, uint64_t free) {
  return used == 0 ? 0
                   : static_cast<double>(used) / (static_cast<double>(used) +
                                                  static_cast<double>(free));
}

}  // namespace

void TableGrowth::Sample(const ClusterView& view, ServerStorage& storage) {
  const StoredTableSize size = storage.rows().LargestTable();
  const TableConfig* table = view.FindTable(size.table);
  // Indexes adapt to their budget, so their size predicts nothing.
  double fill = storage.row_memory().exhausted() ? 1 : 0;
  if (const DiskGuard* disk = storage.disk()) {
    fill = std::max(fill,
                    FillOf(size.bytes, disk->full() ? 0 : disk->free_bytes()));
  }
  fill_.store(table == nullptr ? 0 : fill, std::memory_order_relaxed);
  const std::string name = table == nullptr ? "" : table->name;
  if (std::exchange(table_, name) != name) Export();
}

void TableGrowth::Export() {
  gauge_ = metrics_.AddGaugeFunction(
      "paramo_largest_table_fill",
      "Size of the largest table over the size that would fill the server",
      {{"table", table_}},
      [this] { return fill_.load(std::memory_order_relaxed); });
}

}  // namespace paramo
