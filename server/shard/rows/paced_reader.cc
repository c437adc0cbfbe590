#include "server/shard/rows/paced_reader.h"

#include <algorithm>

namespace paramo {
namespace {

// The CPU time of finding, fetching and deleting a batch. A row of 288 B took
// 6 us on an idle machine; this allows 6 us + 288 x 8 ns = 8.3 us.
absl::Duration EstimateBatchCost(const TableShard& table) {
  const uint64_t rows = std::min<uint64_t>(DeletionBatchRows(table),
                                           table.rows() + table.pending_keys());
  return absl::Nanoseconds(rows * (6000 + 8 * table.layout().record_bytes()));
}

}  // namespace

size_t DeletionBatchRows(const TableShard& table) {
  constexpr size_t kBatchBytes = size_t{1} << 20;
  constexpr size_t kBatchRowsMax = 4096;
  return std::min(kBatchRowsMax,
                  kBatchBytes / table.layout().record_bytes() + 1);
}

bool PacedReader::TryTakeTurn(const TableShard& table) {
  const absl::Duration now = clock_.Now();
  if (!turn_at_) {
    turn_at_ = now + port_.ReserveDeletion(EstimateBatchCost(table), now);
  }
  if (now < *turn_at_) return false;
  turn_at_.reset();
  return true;
}

}  // namespace paramo
