#include "server/table/row_prefetcher.h"

#include <array>
#include <cstdint>

#include "common/mem/prefetch.h"
#include "server/table/table_shard.h"

namespace paramo {
namespace {

// A RowFinder overlaps the misses of a longer list by itself.
constexpr size_t kListKeysMax = 64;
// The rows of one batch fit the L2 cache.
constexpr size_t kBatchKeysMax = 256;

}  // namespace

void RowPrefetcher::Add(const TableShard& table, absl::Span<const Key> keys) {
  if (keys.size() > kListKeysMax) keys = {};
  lists_.push_back({&table, keys});
  if (lists_.size() > 1) table.pool(TableShard::Part::kRows).PrefetchLayout();
}

void RowPrefetcher::Before(const TableShard& table) {
  if (lists_.size() < 2) return;
  while (next_ < lists_.size() && lists_[next_].table != &table) ++next_;
  if (next_ < loaded_) return;
  size_t keys = 0;
  for (loaded_ = next_; loaded_ < lists_.size(); ++loaded_) {
    keys += lists_[loaded_].keys.size();
    if (keys > kBatchKeysMax) break;
  }
  Load(absl::MakeConstSpan(lists_).subspan(next_, loaded_ - next_));
}

// One short loop for each step, for the reason given in row_finder.h.
void RowPrefetcher::Load(absl::Span<const List> lists) const {
  // NOLINTBEGIN(cppcoreguidelines-pro-type-member-init): written before use
  std::array<uint64_t, kBatchKeysMax> hashes;
  std::array<const void*, kBatchKeysMax> addresses;
  // NOLINTEND(cppcoreguidelines-pro-type-member-init)
  size_t count = 0;
  for (const List& list : lists) {
    const RowIndex& index = list.table->pool(TableShard::Part::kRows).index();
    for (const Key key : list.keys) {
      hashes[count] = RowIndex::HashOf(key);
      addresses[count] = index.HomeOf(hashes[count]);
      ++count;
    }
  }
  for (size_t i = 0; i < count; ++i) __builtin_prefetch(addresses[i]);
  count = 0;
  for (const List& list : lists) {
    const RowPool& rows = list.table->pool(TableShard::Part::kRows);
    for (const size_t end = count + list.keys.size(); count < end; ++count) {
      const uint32_t row = rows.index().Candidate(hashes[count]);
      addresses[count] = row == kNoRow ? nullptr : rows.Row(row);
    }
  }
  count = 0;
  for (const List& list : lists) {
    const RowLayout& layout = list.table->layout();
    const size_t bytes =
        use_ == Use::kRead ? layout.slots_offset() : layout.record_bytes();
    for (const size_t end = count + list.keys.size(); count < end; ++count) {
      if (addresses[count] != nullptr) Prefetch(addresses[count], bytes);
    }
  }
}

}  // namespace paramo
