#include "server/shard/rows/row_limiter.h"

#include <algorithm>
#include <atomic>
#include <span>

#include "absl/algorithm/container.h"
#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo {

struct RowLimiter::Reading {
  absl::StatusOr<StoredAges> found;
  std::atomic<bool> done{false};  // released after `found` is written
};

void RowLimiter::Track(TableId id) {
  const TableShard* table = tables_.Find(id);
  const uint64_t max_rows = table == nullptr ? 0 : table->config().max_rows;
  const uint64_t limit =
      max_rows == 0 ? 0
                    : std::min<uint64_t>((max_rows - 1) / shard_count_ + 1,
                                         kRowsPerShardTableMax);
  for (const TableShard::Part part : TableShard::kParts) {
    const TrimId trim = {id, part};
    const auto old = trims_.find(trim);
    if (old != trims_.end() && old->second.limit() == limit) continue;
    trims_.erase(trim);
    std::erase(running_, trim);
    if (trim == last_read_) {
      reading_ = nullptr;
      candidates_.Release();
    }
    if (limit > 0) trims_.try_emplace(trim, *table, part, limit);
  }
}

void RowLimiter::Reset() {
  trims_.clear();
  running_.clear();
  reading_ = nullptr;
  candidates_.Release();
  dropping_.Release();
}

Refusal RowLimiter::CheckNewKeys(const TableShard& table,
                                 std::span<const Key> keys) const {
  if (table.config().max_rows == 0) return {};
  const auto is_full = [&](TableShard::Part part) {
    const auto trim = trims_.find({table.config().id, part});
    return trim != trims_.end() && trim->second.IsFull();
  };
  const auto is_resident = [&](Key key) { return table.Find(key) != nullptr; };
  if (absl::c_none_of(TableShard::kParts, is_full) ||
      absl::c_all_of(keys, is_resident)) {
    return {};
  }
  return {absl::ResourceExhaustedError(
              absl::StrCat("table ", table.config().name,
                           " is over its max_rows of ", table.config().max_rows,
                           ": new keys wait until old rows are dropped")),
          wire::Reason::kOverloaded};
}

bool RowLimiter::Continue(uint32_t now) {
  dropping_.Release();
  running_.clear();
  for (auto& [id, trim] : trims_) {
    if (trim.Continue(now)) running_.push_back(id);
  }
  return !running_.empty() && !IsFaultPointHeld("server.trim.step");
}

std::vector<RowExpirer::Batch> RowLimiter::Next(uint32_t now,
                                                RowExpirer::InUse in_use) {
  std::vector<RowExpirer::Batch> batches;
  int64_t looks = 32768;  // at headers; bounds the time on the strand
  for (const TrimId& id : TurnsAfter(last_scanned_, /*reads_store=*/false)) {
    if (looks <= 0) break;
    last_scanned_ = id;
    batches.push_back(
        {id.first, trims_.at(id).TakeResident(in_use(id.first), looks)});
  }
  if (reading_ != nullptr && reading_->done.load(std::memory_order_acquire) &&
      !HoldCandidates()) {
    batches.push_back(FinishReading(now, in_use));
  }
  if (reading_ == nullptr) StartReading();
  std::erase_if(batches, [](const auto& batch) { return batch.keys.empty(); });
  return batches;
}

bool RowLimiter::HoldCandidates() {
  if (reading_ == nullptr || !reading_->done.load(std::memory_order_acquire) ||
      !reading_->found.ok()) {
    return false;
  }
  ColdRowLoader::HeldRows held =
      loader_.Hold(*tables_.Find(last_read_.first), reading_->found->old);
  candidates_ = std::move(held.pins);
  if (!held.failed.ok()) reading_->found = held.failed;
  loader_.Prefetch(held);
  return !held.cold.empty();
}

std::vector<RowLimiter::TrimId> RowLimiter::TurnsAfter(TrimId last,
                                                       bool reads_store) const {
  std::vector<TrimId> turns = running_;
  std::erase_if(turns, [&](const TrimId& id) {
    return trims_.at(id).reads_store() != reads_store;
  });
  absl::c_rotate(turns, absl::c_upper_bound(turns, last));
  return turns;
}

void RowLimiter::StartReading() {
  const std::vector<TrimId> turns =
      TurnsAfter(last_read_, /*reads_store=*/true);
  if (turns.empty()) return;
  const RowTrim& trim = trims_.at(turns.front());
  const bool is_urgent = absl::c_any_of(
      turns, [&](const TrimId& id) { return trims_.at(id).IsNearlyFull(); });
  if (!is_urgent && !reader_.TryTakeTurn(trim.table())) return;
  last_read_ = turns.front();
  reading_ = std::make_shared<Reading>();
  reader_.Read([reading = reading_, store = trim.table().store(),
                runs = trim.table().stored_runs(), query = trim.NextQuery()] {
    reading->found = ReadAges(*store, *runs, query);
    reading->done.store(true, std::memory_order_release);
  });
}

RowExpirer::Batch RowLimiter::FinishReading(uint32_t now,
                                            RowExpirer::InUse in_use) {
  const std::shared_ptr<Reading> reading = std::exchange(reading_, nullptr);
  dropping_ = std::exchange(candidates_, {});
  RowTrim& trim = trims_.at(last_read_);
  if (reading->found.ok()) {
    return {last_read_.first,
            trim.TakeStored(*reading->found, in_use(last_read_.first))};
  }
  LogError("looking for the oldest rows of table %s: %s",
           trim.table().config().name, ToString(reading->found.status()));
  trim.Postpone(now);
  return {};
}

}  // namespace paramo
