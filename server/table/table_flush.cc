// TableShard: handing changed records to the store.
#include <algorithm>

#include "common/base/check.h"
#include "server/store/row_store.h"
#include "server/store/runs/record.h"
#include "server/table/table_shard.h"

namespace paramo {
namespace {

// A sweep writes all rows instead of letting the store grow beyond this
// multiple of their size. With a tenth of the rows dirty in each sweep, that
// writes 2.3 times the dirty rows; with most of them dirty, at most 1.7 times.
constexpr double kRewriteRatio = 1.6;
// On a crowded disk, sweeps write up to six times the dirty rows instead.
constexpr double kRewriteRatioMin = 1.2;

constexpr size_t kLooksPerCollectedRow = 64;

absl::string_view StubRecord(const RowHeader& stub) {
  return {reinterpret_cast<const char*>(&stub),
          stub.count > 0 ? sizeof(stub) : kTombstoneBytes};
}

}  // namespace

std::shared_ptr<const RunSet> TableShard::stored_runs() const {
  return store_->Runs(config_->id, shard_);
}

TableUse TableShard::use() const {
  return {.live_bytes = rows() * rows_.record_bytes() +
                        pending_keys_ * stubs_.record_bytes(),
          .resident = !budgeted()};
}

void TableShard::BeginSweep() {
  PARAMO_CHECK(in_flush_.empty());
  owed_.clear();
  sweep_replaces_up_to_ = 0;
  rows_.BeginSweep();
  stubs_.BeginSweep();
  if (store_ == nullptr || budgeted() || store_->disk_full()) return;
  // Writing all rows again also repairs a damaged run.
  const bool damaged = store_->HasDamagedRun(config_->id, shard_);
  if (!damaged && dirty_rows() == 0) return;
  const std::shared_ptr<const RunSet> runs = stored_runs();
  const uint64_t bytes = runs->bytes() + rows_.dirty() * rows_.record_bytes() +
                         stubs_.dirty() * stubs_.record_bytes();
  const double ratio =
      std::clamp(store_->room_ratio(), kRewriteRatioMin, kRewriteRatio);
  const bool wasteful = static_cast<double>(bytes) >
                        ratio * static_cast<double>(use().live_bytes);
  if (runs->runs.empty() || !(damaged || wasteful)) return;
  sweep_replaces_up_to_ = runs->newest_sequence();
  rows_.SetAllDirty();
  stubs_.ForEach([&](uint32_t stub) {
    if (stubs_.Header(stub).count > 0) stubs_.SetDirty(stub);
  });
}

size_t TableShard::CollectDirty(size_t rows_max, Take take) {
  size_t taken = CollectOwed(rows_max, take);
  for (const Part part : {Part::kStubs, Part::kRows}) {
    for (; taken < rows_max; ++taken) {
      const uint32_t row = mutable_pool(part).NextToSweep();
      if (row == kNoRow) break;
      Collect(part, row, take);
    }
  }
  return taken;
}

size_t TableShard::CollectLeaving(size_t rows_max, Take take, Part part) {
  size_t taken = CollectOwed(rows_max, take);
  size_t looks =
      std::min<size_t>(rows_max, kRowsPerShardTableMax) * kLooksPerCollectedRow;
  for (; taken < rows_max && pool(part).dirty() > 0; ++taken) {
    const uint32_t row = mutable_pool(part).NextToClean(looks);
    if (row == kNoRow) break;
    Collect(part, row, take);
  }
  return taken;
}

// These come first, so that none reaches the store after the row that replaced
// it.
size_t TableShard::CollectOwed(size_t rows_max, Take take) {
  size_t taken = 0;
  for (; taken < rows_max && !owed_.empty(); ++taken) {
    take(StubRecord(owed_.back()));
    owed_.pop_back();
    in_flush_.push_back({kNoRow, Part::kStubs});
  }
  return taken;
}

void TableShard::Collect(Part part, uint32_t row, Take take) {
  take(part == Part::kRows ? rows_.Record(row)
                           : StubRecord(stubs_.Header(row)));
  mutable_pool(part).StartFlush(row);
  in_flush_.push_back({row, part});
}

void TableShard::FlushSettled(bool stored, size_t count) {
  PARAMO_CHECK(count <= in_flush_.size());
  ++flushes_settled_;
  size_t forgotten = 0;
  for (; count > 0; --count) {
    const auto [row, part] = in_flush_.front();
    in_flush_.pop_front();
    if (row == kNoRow) continue;
    RowPool& pool = mutable_pool(part);
    pool.EndFlush(row, stored);
    // A deletion that the store has needs no stub.
    if (part == Part::kStubs && pool.IsLive(row) && !pool.IsDirty(row) &&
        !pool.IsPinned(row) && pool.Header(row).count == 0) {
      pool.Remove(row);
      ++forgotten;
    }
  }
  if (in_flush_.empty()) in_flush_.clear();  // frees its memory
  stub_budget_.NoteChange(forgotten);
  if (forgotten > 0) Shrink(0, 2 * forgotten, Part::kStubs);
}

}  // namespace paramo
