// Visits the headers of a table shard's records in memory, a slice at a time,
// while the table keeps changing.
#pragma once

#include <algorithm>
#include <array>
#include <cstdint>
#include <memory>
#include <utility>
#include <vector>

#include "server/table/table_shard.h"

namespace paramo {

// A record that exists during the whole walk, and is in memory at its end, is
// visited at least once. The walk goes from the last slot to the first, because
// RowPool::Shrink moves records only downwards. The table reports the records
// that move in other ways.
//
// Threads: the shard's strand; it may be destroyed anywhere.
class RecordWalk {
 public:
  static constexpr size_t kSliceSlots = 65536;  // about 1 ms

  // Calls visit(part, header) for the records in the next `slots` slots.
  template <typename Visit>
  void Continue(const TableShard& table, size_t slots, Visit visit) {
    if (moved_ != nullptr) VisitMoved(table, visit);
    for (const RecordPart part : TableShard::kParts) {
      constexpr uint64_t kSlotsAhead = 32;
      const RowPool& pool = table.pool(part);
      uint64_t& left = slots_left_[static_cast<size_t>(part)];
      const uint64_t end = std::min(left, pool.slots());
      left = end - std::min<uint64_t>(end, slots);
      slots -= end - left;
      const auto visit_row = [&](uint32_t row) {
        if (row + kSlotsAhead < end) {
          __builtin_prefetch(pool.Row(row + kSlotsAhead));
        }
        visit(part, pool.Header(row));
      };
      pool.ForEach(visit_row, left, end);
    }
    if (done()) {
      moved_ = nullptr;
    } else if (moved_ == nullptr) {
      moved_ = table.WatchMoves();
    }
  }

  bool done() const { return slots_left_[0] + slots_left_[1] == 0; }

 private:
  template <typename Visit>
  void VisitMoved(const TableShard& table, Visit& visit) {
    for (const Key key : std::exchange(*moved_, {})) {
      for (const RecordPart part : TableShard::kParts) {
        const uint32_t row = table.pool(part).Find(key);
        if (row != kNoRow) visit(part, table.pool(part).Header(row));
      }
    }
  }

  std::array<uint64_t, 2> slots_left_ = {kNoRow, kNoRow};  // by RecordPart
  std::shared_ptr<std::vector<Key>> moved_;
};

}  // namespace paramo
