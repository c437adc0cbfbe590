// TableShard: handing changed records to the store.
#include <algorithm>

#include "common/base/check.h"
#include "common/store/runs/record.h"
#include "server/store/row_store.h"
#include "server/table/table_shard.h"

namespace paramo {
namespace {

// The bytes of dirty bits or of tags that one call searches, in about 0.1 ms.
constexpr size_t kSearchedBytesMax = size_t{1} << 20;
constexpr size_t kLooksPerCollectedRow = 64;
// With fewer generations, each sweep begins a new one.
constexpr size_t kGenerationsMin = 4;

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
          .resident = !budgeted(),
          .live_records = rows() + pending_keys_};
}

void TableShard::BeginSweep() {
  PARAMO_CHECK(in_flush_.empty());
  owed_.clear();
  sweep_ = {.stage = Sweep::Stage::kChanged};
  rows_.BeginSweep();
  stubs_.BeginSweep();
  if (store_ == nullptr || budgeted()) return;
  // Writing all rows again repairs a damaged run.
  sweep_.repairs =
      !store_->disk_full() && store_->HasDamagedRun(config_->id, shard_);
  if (sweep_.repairs || generations_.closed() < kGenerationsMin) {
    generations_.Close(*stored_runs());
  } else {
    generations_.CloseIfLarge(*stored_runs(), use().live_bytes);
  }
  sweep_.generations = generations_.closed();
}

size_t TableShard::CollectDirty(size_t rows_max, Take take) {
  size_t taken = CollectOwed(rows_max, take);
  if (sweep_.stage == Sweep::Stage::kChanged) {
    taken += CollectChanged(rows_max - taken, take);
    if (!rows_.SweepDone() || !stubs_.SweepDone()) return taken;
    sweep_.rewrite_bytes = PlanRewrite();
    sweep_.stage = Sweep::Stage::kOldest;
  }
  if (sweep_.stage == Sweep::Stage::kOldest) {
    taken += CollectOldest(rows_max - taken, take);
  }
  return taken;
}

size_t TableShard::CollectChanged(size_t rows_max, Take take) {
  size_t taken = 0;
  size_t looks = kSearchedBytesMax;
  for (const Part part : {Part::kStubs, Part::kRows}) {
    for (; taken < rows_max; ++taken) {
      const uint32_t row = mutable_pool(part).NextToSweep(looks);
      if (row == kNoRow) break;
      StartFlush({part, row});
      const bool is_pending =
          part == Part::kStubs && stubs_.Header(row).count > 0;
      sweep_.changed_bytes += (is_pending ? stubs_ : rows_).record_bytes();
    }
  }
  TakeNewest(taken, take);
  return taken;
}

uint64_t TableShard::PlanRewrite() {
  if (sweep_.generations == 0 || store_->disk_full()) return 0;
  if (sweep_.repairs) return UINT64_MAX;
  const std::shared_ptr<const RunSet> runs = stored_runs();
  return rewrite_pace_.Plan(
      {.generations = generations_.ListSizes(*runs),
       .run_bytes = runs->bytes() + rows_.in_flush() * rows_.record_bytes() +
                    stubs_.in_flush() * stubs_.record_bytes(),
       .live_bytes = use().live_bytes,
       .changed_bytes = sweep_.changed_bytes,
       .room_ratio = store_->room_ratio()});
}

// Retires the generations that are empty, and empties further ones as planned.
// If a flush fails, its records are dirty, and the next sweep stores them
// before it replaces the runs.
size_t TableShard::CollectOldest(size_t rows_max, Take take) {
  if (budgeted()) sweep_.generations = 0;
  size_t taken = 0;
  for (size_t looks = kSearchedBytesMax;; ++taken) {
    while (sweep_.generations > 0 && generations_.TryRetire()) {
      --sweep_.generations;
    }
    if (sweep_.generations == 0 || sweep_.rewrite_bytes == 0) {
      sweep_.stage = Sweep::Stage::kDone;
      break;
    }
    if (taken == rows_max) break;
    const std::optional<RecordSlot> slot = generations_.FindOldest(looks);
    if (!slot) break;
    StartFlush(*slot);
    sweep_.rewrite_bytes -=
        std::min(sweep_.rewrite_bytes, pool(slot->part).record_bytes());
  }
  TakeNewest(taken, take);
  return taken;
}

uint64_t TableShard::sweep_replaces_up_to() const {
  const uint64_t up_to =
      std::min(generations_.retired_up_to(), sweep_.keeps_after);
  if (up_to == 0) return 0;
  const std::shared_ptr<const RunSet> set = stored_runs();
  return !set->runs.empty() && set->runs[0].sequence <= up_to ? up_to : 0;
}

size_t TableShard::CollectLeaving(size_t rows_max, Take take, Part part) {
  size_t taken = CollectOwed(rows_max, take);
  size_t looks =
      std::min<size_t>(rows_max, kRowsPerShardTableMax) * kLooksPerCollectedRow;
  for (; taken < rows_max && pool(part).dirty() > 0; ++taken) {
    const uint32_t row = mutable_pool(part).NextToClean(looks);
    if (row == kNoRow) break;
    StartFlush({part, row});
    TakeNewest(1, take);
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

void TableShard::StartFlush(RecordSlot slot) {
  mutable_pool(slot.part).StartFlush(slot.number);
  generations_.NoteWritten(slot);
  in_flush_.push_back({slot.number, slot.part});
}

// Copies the last `count` records of in_flush_. Their cache misses overlap.
void TableShard::TakeNewest(size_t count, Take take) const {
  constexpr size_t kRecordsAhead = 8;
  for (size_t i = in_flush_.size() - count; i < in_flush_.size(); ++i) {
    if (i + kRecordsAhead < in_flush_.size()) {
      const auto [row, part] = in_flush_[i + kRecordsAhead];
      Prefetch(pool(part).Row(row), pool(part).record_bytes());
    }
    const auto [row, part] = in_flush_[i];
    take(part == Part::kRows ? rows_.Record(row)
                             : StubRecord(stubs_.Header(row)));
  }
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
      generations_.NoteRemoved({part, row});
      pool.Remove(row);
      ++forgotten;
    }
  }
  if (in_flush_.empty()) {
    in_flush_.clear();  // frees its memory
    if (store_ != nullptr && !budgeted()) {
      generations_.CloseIfLarge(*stored_runs(), use().live_bytes);
    }
  }
  stub_budget_.NoteChange(forgotten);
  if (forgotten > 0) Shrink(0, 2 * forgotten, Part::kStubs);
}

}  // namespace paramo
