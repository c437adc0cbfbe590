// TableShard: life, write-behind and reading; table_apply.cc and
// table_gather.cc have the data path, table_evict.cc the memory budget.
#include "server/table/table_shard.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "server/rule/finite.h"

namespace paramo {

TableShard::TableShard(TableConfig config, ShardId shard, uint64_t rows_max)
    : config_(std::move(config)),
      shard_(shard),
      rows_max_(rows_max),
      layout_(config_.dim, config_.rule->info().SlotFloats(config_.dim)),
      arena_(layout_.stride()) {
  PARAMO_CHECK(config_.dim > 0 && config_.dim <= kDimMax);
  PARAMO_CHECK(rows_max_ <= kRowsPerShardTableMax);
}

absl::Status TableShard::SetConfig(TableConfig config) {
  if (config.id != config_.id || config.dim != config_.dim ||
      config.seed != config_.seed ||
      !(config.initializer == config_.initializer)) {
    return absl::InvalidArgumentError(
        absl::StrCat("table ", config_.name,
                     ": id, dim, initializer and seed are fixed for "
                     "its life; create another table"));
  }
  const RuleInfo &now = config_.rule->info(), &next = config.rule->info();
  if (next.SlotsText() != now.SlotsText()) {
    return absl::InvalidArgumentError(absl::StrCat(
        "table ", config_.name, ": rule ", next.name, " has the slots ",
        next.SlotsText(), ", but the rows have those of rule ", now.name, ", ",
        now.SlotsText(), "; create another table"));
  }
  config_ = std::move(config);
  return absl::OkStatus();
}

// ---- Write-behind -----------------------------------------------------------

size_t TableShard::CollectDirty(
    size_t rows_max,
    absl::FunctionRef<void(absl::Span<const uint8_t> record)> take) {
  size_t taken = 0;
  while (taken < rows_max && sweep_cursor_ < sweep_end_) {
    const size_t word = sweep_cursor_ / 64;
    const uint64_t ahead =
        dirty_[word] & (~uint64_t{0} << (sweep_cursor_ % 64));
    if (ahead == 0) {
      sweep_cursor_ = (word + 1) * 64;
      continue;
    }
    const auto row = static_cast<uint32_t>(word * 64 + __builtin_ctzll(ahead));
    sweep_cursor_ = size_t{row} + 1;
    if (row >= sweep_end_) break;
    take(RecordOf(row));
    HandToStore(row);
    ++taken;
  }
  const auto count_and_take = [&](absl::Span<const uint8_t> record) {
    ++taken;
    take(record);
  };
  while (taken < rows_max && !dirty_keys_.done()) {
    const Key key = dirty_keys_.Next();
    if (!CollectKey(key, count_and_take)) dirty_keys_.Defer(key);
  }
  return taken;
}

void TableShard::CollectDeleted(
    absl::FunctionRef<void(absl::Span<const uint8_t> record)> take,
    absl::FunctionRef<void(Key)> erase) {
  for (const Key key : dirty_keys_.deferred()) {
    if (!CollectKey(key, take)) erase(key);
  }
}

// Replaces the key's outdated record in the store. False: the key is absent.
// Its row may have been created behind the sweep's cursor.
bool TableShard::CollectKey(
    Key key, absl::FunctionRef<void(absl::Span<const uint8_t> record)> take) {
  if (const std::optional<RowHeader> pending = pending_.Find(key)) {
    take({reinterpret_cast<const uint8_t*>(&*pending), sizeof(RowHeader)});
    in_flush_.push_back(kNoRow);
    return true;
  }
  const uint32_t row = index_.Find(key, RowIndex::HashOf(key), arena_);
  if (row == kNoRow) return IsCold(key);
  if (IsDirty(row) && !IsFlushing(row)) {
    take(RecordOf(row));
    HandToStore(row);
  }
  return true;
}

void TableShard::SweepStored() {
  const size_t before = dirty_keys_.bytes();
  dirty_keys_.SweepStored();
  if (account_ != nullptr && dirty_keys_.bytes() < before) ReportUsage();
}

void TableShard::HandToStore(uint32_t row) {
  SetClean(row);
  flushing_[row / 64] |= uint64_t{1} << (row % 64);
  in_flush_.push_back(row);
}

void TableShard::FlushSettled(bool stored,
                              absl::Span<const SpillPlace> places) {
  PARAMO_CHECK(places.size() <= in_flush_.size());
  if (budgeted()) places_.resize(arena_.rows());
  for (size_t i = 0; i < places.size(); ++i) {
    const uint32_t row = in_flush_[i];
    if (row == kNoRow) continue;
    flushing_[row / 64] &= ~(uint64_t{1} << (row % 64));
    if (!stored) SetDirty(row);
    if (row < places_.size()) places_[row] = places[i];
  }
  in_flush_.erase(in_flush_.begin(), in_flush_.begin() + places.size());
}

// Of a record as the store, or a peer, gives it.
absl::Status TableShard::CheckRecord(absl::Span<const uint8_t> record) const {
  if (record.size() != layout_.record_bytes()) {
    return absl::DataLossError(absl::StrCat(
        "a stored row of table ", config_.name, " has ", record.size(),
        " bytes instead of ", layout_.record_bytes(),
        "; the data directory is damaged or belongs to another table"));
  }
  RowHeader header;
  std::memcpy(&header, record.data(), sizeof(header));
  const auto* floats =
      reinterpret_cast<const float*>(record.data() + sizeof(header));
  if (AllFinite(floats, (record.size() - sizeof(header)) / sizeof(float))) {
    return absl::OkStatus();
  }
  return absl::DataLossError(absl::StrCat(
      "the stored row of key ", header.key, " of table ", config_.name,
      " holds a NaN or an infinity; the data directory is damaged"));
}

absl::Status TableShard::Restore(absl::Span<const uint8_t> record) {
  if (RestorePending(record)) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(CheckRecord(record));
  RowHeader header;
  std::memcpy(&header, record.data(), sizeof(header));
  if (IsCold(header.key)) {
    return absl::DataLossError(absl::StrCat("the row of key ", header.key,
                                            " of table ", config_.name,
                                            " comes twice"));
  }
  const uint32_t row =
      index_.Find(header.key, RowIndex::HashOf(header.key), arena_);
  if (row != kNoRow) {
    std::byte* held = arena_.Row(row);
    if (header.lsn <= HeaderOf(held).lsn) return absl::OkStatus();
    if (IsSummed(row)) checksum_ -= HashOf(held);
    std::memcpy(held, record.data(), record.size());
    if (IsSummed(row)) checksum_ += HashOf(held);
    newest_lsn_ = std::max(newest_lsn_, header.lsn);
    SetClean(row);
    return absl::OkStatus();
  }
  if (rows() >= rows_max_) return CheckRoom({&header.key, 1});
  const uint32_t added = TakeRow();
  std::memcpy(arena_.Row(added), record.data(), record.size());
  if (IsSummed(added)) checksum_ += HashOf(arena_.Row(added));
  newest_lsn_ = std::max(newest_lsn_, header.lsn);
  Link(header.key, added);
  return absl::OkStatus();
}

uint32_t TableShard::TakeRow() {
  const uint32_t row = arena_.Take();
  if (row / 64 == dirty_.size()) {
    for (auto* bits : {&dirty_, &flushing_}) bits->push_back(0);
  }
  flushing_[row / 64] &= ~(uint64_t{1} << (row % 64));
  if (sums_ && row == summed_) ++summed_;
  NoteRowsMoved(1);
  return row;
}

void TableShard::Link(Key key, uint32_t row) {
  index_.Insert(RowIndex::HashOf(key), row, arena_);
}

void TableShard::SetDirty(uint32_t row) {
  const uint64_t bit = uint64_t{1} << (row % 64);
  dirty_count_ += (dirty_[row / 64] & bit) == 0 ? 1 : 0;
  dirty_[row / 64] |= bit;
}

void TableShard::SetClean(uint32_t row) {
  const uint64_t bit = uint64_t{1} << (row % 64);
  dirty_count_ -= (dirty_[row / 64] & bit) != 0 ? 1 : 0;
  dirty_[row / 64] &= ~bit;
}

// ---- Reading ----------------------------------------------------------------

const std::byte* TableShard::Find(Key key) const {
  const uint32_t row = index_.Find(key, RowIndex::HashOf(key), arena_);
  return row == kNoRow ? nullptr : arena_.Row(row);
}

absl::Span<const uint8_t> TableShard::RecordOf(uint32_t row) const {
  return {reinterpret_cast<const uint8_t*>(arena_.Row(row)),
          layout_.record_bytes()};
}

void TableShard::ForEachRow(
    absl::FunctionRef<void(absl::Span<const uint8_t> record)> visit) const {
  for (uint64_t row = 0; row < row_numbers(); ++row) {
    const absl::Span<const uint8_t> record = RecordAt(row);
    if (!record.empty()) visit(record);
  }
}

void TableShard::ForEachKey(absl::FunctionRef<void(Key)> visit) const {
  for (uint32_t row = 0; row < row_numbers(); ++row) {
    if (!arena_.IsFree(row)) visit(HeaderOf(arena_.Row(row)).key);
  }
  cold_.ForEach(visit);
}

std::vector<Key> TableShard::Keys(Key from, size_t limit) const {
  std::vector<Key> keys = UnsortedKeys(from, limit);
  std::sort(keys.begin(), keys.end());
  return keys;
}

std::vector<Key> TableShard::UnsortedKeys(Key from, size_t limit) const {
  std::vector<Key> keys;
  Key bound = ~Key{0};
  const auto keep_smallest = [&] {
    std::nth_element(keys.begin(), keys.begin() + limit, keys.end());
    bound = keys[limit];
    keys.resize(limit);
  };
  ForEachKey([&](Key key) {
    if (key < from || key > bound) return;
    keys.push_back(key);
    if (keys.size() / 2 > limit) keep_smallest();
  });
  if (keys.size() > limit) keep_smallest();
  return keys;
}

uint64_t TableShard::Checksum() const {
  uint64_t sum = cold_checksum_ + pending_.checksum();
  std::vector<std::byte> copy(layout_.record_bytes());
  ForEachRow([&](absl::Span<const uint8_t> record) {
    std::memcpy(copy.data(), record.data(), copy.size());
    sum += HashOf(copy.data());
  });
  return sum;
}

std::optional<uint64_t> TableShard::RollingChecksum(size_t rows_max) {
  sums_ = true;
  const size_t end = std::min<size_t>(arena_.rows(), summed_ + rows_max);
  for (; summed_ < end; ++summed_) {
    const auto row = static_cast<uint32_t>(summed_);
    if (!arena_.IsFree(row)) checksum_ += HashOf(arena_.Row(row));
  }
  if (summed_ < arena_.rows()) return std::nullopt;
  return checksum_ + cold_checksum_ + pending_.checksum();
}

// Of the record without its last use, which is set aside meanwhile.
uint64_t TableShard::HashOf(std::byte* row) const {
  const uint32_t last_use = std::exchange(HeaderOf(row).last_use, 0);
  const uint64_t hash = HashBytes64(row, layout_.record_bytes());
  HeaderOf(row).last_use = last_use;
  return hash;
}

size_t TableShard::bytes() const {
  return arena_.bytes() + index_.bytes() + cold_.bytes() +
         cold_last_use_.bytes() + pending_.entries().bytes() +
         dirty_keys_.bytes() + 2 * dirty_.capacity() * 8 + uses_.capacity() +
         places_.capacity() * sizeof(SpillPlace) + glanced_.capacity() +
         pulled_cold_.bytes() + absent_.capacity() * sizeof(uint32_t) +
         pins_->capacity() * sizeof(uint32_t) + distinct_.bytes() +
         (decoded_.capacity() + prepared_.capacity()) * sizeof(float);
}

}  // namespace paramo
