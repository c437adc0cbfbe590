#include "server/shard/rows/row_trim.h"

#include <algorithm>

#include "server/shard/rows/paced_reader.h"

namespace paramo {
namespace {

// Up to two passes come before the first drop, and take half of the slack.
constexpr uint64_t kExaminedPerNewKey = 32;
// Lets a small table take the keys that arrive between two passes.
constexpr uint64_t kSlackMin = 1024;

uint64_t LowestCeiling(uint64_t records) {
  return records + std::max(records / 32, kSlackMin);
}

uint64_t HighestCeiling(uint64_t records) {
  return records + std::max(records / 8, kSlackMin);
}

}  // namespace

RowTrim::RowTrim(const TableShard& table, TableShard::Part part, uint64_t limit)
    : table_(&table),
      part_(part),
      limit_(limit),
      // Training goes on while a table shrinks to a lower limit.
      ceiling_(LowestCeiling(std::max(limit, count()))),
      ceiling_max_(std::max(HighestCeiling(limit), count() + count() / 8)) {
  ceiling_ = std::min(ceiling_, ceiling_max_);
}

bool RowTrim::IsNearlyFull() const {
  return count() + (LowestCeiling(limit_) - limit_) / 2 > ceiling_;
}

bool RowTrim::Continue(uint32_t now) {
  if (running_) return true;
  if (now < retry_at_) return false;
  running_ = count() > limit_;
  cutoff_.reset();
  if (!running_) {
    ceiling_ = LowestCeiling(limit_);
    ceiling_max_ = HighestCeiling(limit_);
    stuck_ = false;
  } else if (!sample_.empty()) {
    cutoff_ = sample_.Cutoff(count() - (limit_ - limit_ / 16));
  }
  sample_ = {};
  slots_left_ = table_->pool(part_).slots();
  return running_;
}

std::vector<Key> RowTrim::TakeResident(const KeySet& spared, int64_t& looks) {
  constexpr int64_t kLooksPerDeletion = 8;
  const RowPool& pool = table_->pool(part_);
  const size_t most = DeletionBatchRows(*table_);
  std::vector<Key> dropped;
  slots_left_ = std::min(slots_left_, pool.slots());
  const uint64_t slots = slots_left_;
  for (; slots_left_ > 0 && looks > 0 && dropped.size() < most; --looks) {
    const auto row = static_cast<uint32_t>(--slots_left_);
    if (pool.IsLive(row)) Visit(row, spared, dropped);
  }
  looks -= kLooksPerDeletion * std::ssize(dropped);
  NoteProgress(slots - slots_left_, dropped.size());
  if (slots_left_ > 0) return dropped;
  if (table_->cold(part_) > 0 && table_->store() != nullptr) {
    stored_from_ = 0;
  } else {
    EndPass();
  }
  return dropped;
}

// A stored record is outdated if memory has its key.
std::vector<Key> RowTrim::TakeStored(const StoredAges& found,
                                     const KeySet& spared) {
  std::vector<Key> dropped;
  const RowPool& pool = table_->pool(part_);
  for (const Key key : found.old) {
    const uint32_t row = pool.Find(key);
    if (row != kNoRow) Visit(row, spared, dropped);
  }
  for (const RowAge& age : found.newer) {
    // A read may have loaded the row after the pass over memory. A sample
    // without such rows would give a cutoff that is too new.
    if (const uint32_t row = pool.Find(age.key); row != kNoRow) {
      Visit(row, spared, dropped);
    } else if (!table_->FindRecord(age.key) && !spared.contains(age.key)) {
      sample_.Add(age);
    }
  }
  NoteProgress(found.old.size() + found.newer.size(), dropped.size());
  stored_from_ = found.next;
  if (!stored_from_) EndPass();
  return dropped;
}

AgeQuery RowTrim::NextQuery() const {
  return {.record_bytes = table_->pool(part_).record_bytes(),
          .from = stored_from_.value_or(0),
          .cutoff = cutoff_,
          .old_max = DeletionBatchRows(*table_)};
}

void RowTrim::Postpone(uint32_t now) {
  constexpr uint32_t kRetrySeconds = 10;
  retry_at_ = now + kRetrySeconds;
  sample_ = {};
  stored_from_.reset();
  running_ = false;
  stuck_ = true;
}

uint64_t RowTrim::count() const {
  return part_ == TableShard::Part::kRows ? table_->rows()
                                          : table_->pending_keys();
}

void RowTrim::Visit(uint32_t row, const KeySet& spared,
                    std::vector<Key>& dropped) {
  const RowHeader& header = table_->pool(part_).Header(row);
  if (header.count == 0 || spared.contains(header.key)) return;
  const RowAge age = RowAge::Of(header);
  if (cutoff_ && age <= *cutoff_ &&
      count() - dropped.size() > limit_ - limit_ / 8) {
    dropped.push_back(header.key);
  } else {
    sample_.Add(age);
  }
}

// A shrinking table gets one new key for every two that it drops.
void RowTrim::NoteProgress(uint64_t examined, uint64_t dropped) {
  ceiling_max_ -= std::min(dropped / 2, ceiling_max_ - HighestCeiling(limit_));
  ceiling_ += examined / kExaminedPerNewKey;
  ceiling_ -= std::min(dropped / 2, ceiling_ - LowestCeiling(limit_));
  ceiling_ = std::min(ceiling_, ceiling_max_);
}

void RowTrim::EndPass() {
  running_ = false;
  stuck_ = sample_.empty() && !cutoff_;
}

}  // namespace paramo
