// TableShard: life and reading. table_apply.cc and table_gather.cc have the
// data path, table_flush.cc write-behind, and table_evict.cc the memory budget.
#include "server/table/table_shard.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/hash/hash128.h"

namespace paramo {

TableShard::TableShard(TableConfig config, ShardId shard, uint64_t rows_max)
    : config_(std::make_shared<const TableConfig>(std::move(config))),
      shard_(shard),
      rows_max_(rows_max),
      format_(*config_),
      rows_(layout().record_bytes(), layout().stride()) {
  PARAMO_CHECK(config_->dim > 0 && config_->dim <= kDimMax);
  PARAMO_CHECK(rows_max_ <= kRowsPerShardTableMax);
}

absl::Status TableShard::SetConfig(TableConfig config) {
  if (config.id != config_->id || config.dim != config_->dim ||
      config.seed != config_->seed || config.storage != config_->storage ||
      !(config.initializer == config_->initializer)) {
    return absl::InvalidArgumentError(
        absl::StrCat("table ", config_->name,
                     ": id, dim, initializer, seed and storage are fixed for "
                     "its life; create another table"));
  }
  const RuleInfo &now = config_->rule->info(), &next = config.rule->info();
  if (next.SlotsText() != now.SlotsText()) {
    return absl::InvalidArgumentError(absl::StrCat(
        "table ", config_->name, ": rule ", next.name, " has the slots ",
        next.SlotsText(), ", but the rows have those of rule ", now.name, ", ",
        now.SlotsText(), "; create another table"));
  }
  config_ = std::make_shared<const TableConfig>(std::move(config));
  return absl::OkStatus();
}

void TableShard::ShareConfig(const std::shared_ptr<const TableConfig>& config) {
  if (config != config_ && config->encoded == config_->encoded) {
    config_ = config;
  }
}

void TableShard::PrefetchFields() const {
  Prefetch(this, reinterpret_cast<uintptr_t>(&format_.wide()) -
                     reinterpret_cast<uintptr_t>(this));
  rows_.PrefetchFields();
  stubs_.PrefetchCounts();
  row_budget_.PrefetchFields();
  stub_budget_.PrefetchFields();
}

uint32_t TableShard::AllocateRow() {
  const uint32_t row = rows_.Allocate();
  if (sums_ && row == summed_) ++summed_;
  row_budget_.NoteChange();
  return row;
}

// ---- Reading ----------------------------------------------------------------

const std::byte* TableShard::Find(Key key) const {
  const uint32_t row = rows_.Find(key);
  return row == kNoRow ? nullptr : rows_.Row(row);
}

std::optional<absl::string_view> TableShard::FindRecord(Key key) const {
  const uint32_t row = rows_.Find(key);
  if (row != kNoRow) return rows_.Record(row);
  const uint32_t stub = stubs_.Find(key);
  if (stub == kNoRow) return std::nullopt;
  return stubs_.Header(stub).count > 0 ? stubs_.Record(stub) : "";
}

void TableShard::ForEachRow(
    absl::FunctionRef<void(absl::string_view record)> visit) const {
  rows_.ForEach([&](uint32_t row) { visit(rows_.Record(row)); });
}

uint64_t TableShard::Checksum() const {
  uint64_t sum = other_checksum_;
  ForEachRow([&](absl::string_view record) { sum += HashOf(record); });
  return sum;
}

std::optional<uint64_t> TableShard::RollingChecksum(size_t rows_max) {
  sums_ = true;
  const size_t end = std::min<size_t>(rows_.slots(), summed_ + rows_max);
  rows_.ForEach([&](uint32_t row) { checksum_ += HashOf(rows_.Row(row)); },
                summed_, end);
  summed_ = end;
  if (summed_ < rows_.slots()) return std::nullopt;
  return checksum_ + other_checksum_;
}

// Of the record without its last use, which is set aside meanwhile.
uint64_t TableShard::HashOf(std::byte* row) const {
  const uint32_t last_use = std::exchange(HeaderOf(row).last_use, 0);
  const uint64_t hash = HashBytes64(row, rows_.record_bytes());
  HeaderOf(row).last_use = last_use;
  return hash;
}

uint64_t TableShard::HashOf(absl::string_view record) const {
  hashed_.resize(record.size());
  std::memcpy(hashed_.data(), record.data(), record.size());
  return HashOf(hashed_.data());
}

size_t TableShard::bytes() const {
  return rows_.bytes() + stubs_.bytes() + distinct_.bytes() +
         generations_.bytes() + hashed_.capacity() +
         (decoded_.capacity() + prepared_.capacity()) * sizeof(float);
}

}  // namespace paramo
