// Reads the values of a table shard in small batches while it keeps changing.
// Unlike a TableScan, it has no pass over all rows at its start and can be
// resumed from a position, but it may yield a row twice.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "server/table/table_scan.h"
#include "server/table/table_shard.h"

namespace paramo {

// A row that exists during the whole scan is yielded at least once, as it is at
// that moment. Pending keys are left out.
//
// The scan first visits the slots in memory from the last to the first, because
// RowPool::Shrink moves rows only downwards. A row escapes that pass only by
// being evicted, so if any could be, a second pass visits the stored keys.
//
//   until done(): Prepare      on a thread that may block
//                 Take         on the strand
class ValueScan {
 public:
  // Valid only for the TableShard object that it came from.
  struct Position {
    uint64_t slots_left = kNoRow;
    bool reads_store = false;
    Key next_key = 0;  // of the second pass
  };

  struct Batch {
    std::vector<Key> keys;      // [n]
    std::vector<float> values;  // [n, dim]
  };

  // Returns false if the scan may leave out these rows [dim]. On the strand.
  using Screen = std::function<bool(const std::array<const float*, 4>& rows)>;

  ValueScan(size_t batch_bytes, const Position& from, Screen screen = nullptr)
      : batch_bytes_(batch_bytes),
        screen_(std::move(screen)),
        position_(from) {}

  // Errors: as TableScan::Prepare
  absl::Status Prepare();

  // Replaces `batch` with the rows of about `batch_bytes` of records, or none.
  // Errors: DATA_LOSS  a stored record is damaged
  absl::Status Take(const TableShard& table, Batch& batch);

  // Replaces `batch` with the rows of `keys`, without a scan. Returns false if
  // one of them may be evicted. On the strand.
  static bool TakeKeys(const TableShard& table, std::span<const Key> keys,
                       Batch& batch);

  bool done() const { return done_; }
  const Position& position() const { return position_; }

 private:
  void TakeResident(const TableShard& table, Batch& batch);
  absl::Status TakeStored(const TableShard& table, Batch& batch);

  const size_t batch_bytes_;
  const Screen screen_;
  Position position_;
  bool done_ = false;
  std::optional<TableScan> stored_;
};

}  // namespace paramo
