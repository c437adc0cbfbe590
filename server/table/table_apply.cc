// TableShard: what a push does.
#include <algorithm>
#include <cstring>
#include <limits>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "server/table/gradient.h"
#include "server/table/row_finder.h"
#include "server/table/table_shard.h"

namespace paramo {
namespace {

// The rows of one call of the rule stay in L1 until their headers are written.
constexpr size_t kRuleRowsMax = 32;
constexpr size_t kRuleBytes = 4096;

// Checks rows of `floats` in f32. Those of a section follow each other, except
// at the seams of the message, so they take few calls.
bool AreFinite(const float* const* rows, size_t n, size_t floats) {
  const auto start = [&](size_t i) {
    return reinterpret_cast<const uint8_t*>(rows[i]);
  };
  for (size_t first = 0, end = 0; first < n; first = end) {
    ++end;
    while (end < n && start(end) == start(end - 1) + floats * sizeof(float)) {
      ++end;
    }
    if (!F32().finite(start(first), (end - first) * floats)) return false;
  }
  return true;
}

// Index of the first key of whose `per_key` rows one is not finite; n: none.
size_t FirstNonFinite(const float* const* grads, size_t n, uint32_t dim,
                      uint32_t per_key, const Codec& codec) {
  if (codec.in_place && AreFinite(grads, n, size_t{per_key} * dim)) return n;
  const size_t row_bytes = codec.row_bytes(dim);
  for (size_t i = 0; i < n; ++i) {
    const auto* rows = reinterpret_cast<const uint8_t*>(grads[i]);
    for (uint32_t k = 0; k < per_key; ++k) {
      if (!codec.finite(rows + k * row_bytes, dim)) return i;
    }
  }
  return n;
}

}  // namespace

absl::Status CheckStorageRange(const TableConfig& table,
                               absl::Span<const Key> keys,
                               const float* const* values, const Codec& codec) {
  if (table.storage == Storage::kF32) return absl::OkStatus();
  std::vector<float> decoded(table.dim);
  for (size_t i = 0; i < keys.size(); ++i) {
    const float* row = codec.Floats(values[i], table.dim, 1, decoded.data());
    if (FitsStorage(table.storage, row, table.dim)) continue;
    const Codec& format = CodecOf(table.storage);
    return absl::InvalidArgumentError(absl::StrCat(
        "the value of key ", keys[i], " is outside the range of the table's ",
        format.name, " storage, +-", format.error.largest,
        "; nothing was applied"));
  }
  return absl::OkStatus();
}

absl::Status CheckFinite(const TableConfig& table, absl::Span<const Key> keys,
                         const float* const* grads, bool with_pulled,
                         bool initial, const Codec& codec) {
  if (table.policy != NonFinitePolicy::kReject && !initial) {
    return absl::OkStatus();
  }
  const size_t bad =
      FirstNonFinite(grads, keys.size(), table.dim, with_pulled ? 2 : 1, codec);
  if (bad == keys.size()) {
    return initial ? CheckStorageRange(table, keys, grads, codec)
                   : absl::OkStatus();
  }
  return absl::InvalidArgumentError(absl::StrCat(
      "the gradient of key ", keys[bad], " (row ", bad, " of ", keys.size(),
      ") holds a NaN or an infinity; nothing was applied. Check the data and "
      "the learning rate, or let the table skip such rows or clip them "
      "(the table's option non_finite)"));
}

absl::Status TableShard::CheckFinite(absl::Span<const Key> keys,
                                     const float* const* grads,
                                     bool with_pulled, bool initial,
                                     const Codec& codec) const {
  return paramo::CheckFinite(*config_, keys, grads, with_pulled, initial,
                             codec);
}

absl::Status TableShard::CheckRoom(absl::Span<const Key> keys) const {
  if (rows() + keys.size() <= rows_max_) return absl::OkStatus();
  // Near the limit only the missing keys count. Duplicates count twice: that
  // refuses a little early, within one push of the limit.
  uint64_t missing = 0;
  for (const Key key : keys) {
    missing += Find(key) == nullptr && !MayBeCold(key) ? 1 : 0;
  }
  if (rows() + missing <= rows_max_) return absl::OkStatus();
  return absl::ResourceExhaustedError(absl::StrCat(
      "shard ", shard_, " holds ", rows(), " rows of this table and may hold ",
      rows_max_, "; ", missing,
      " more do not fit. Use more shards, or fewer "
      "keys"));
}

ApplyResult TableShard::Apply(absl::Span<const Key> keys,
                              const float* const* grads,
                              const PushStamp& stamp) {
  if (stamp.form.edits()) return Edit(keys, grads, stamp);
  distinct_.Set(keys, grads, config_->dim, *stamp.codec);
  // A sum of duplicates has no pulled values behind it, and is no first value.
  PARAMO_CHECK((!stamp.with_pulled && !stamp.initial) ||
               distinct_.keys().size() == keys.size());
  PushStamp summed = stamp;
  summed.codec = &distinct_.codec();
  RowFinder finder(ToUpdate(distinct_.keys()));
  const ApplyResult result =
      Apply(distinct_.keys(), distinct_.grads(), summed, finder);
  distinct_.Trim();
  return result;
}

ApplyResult TableShard::Apply(absl::Span<const Key> keys,
                              const float* const* grads, const PushStamp& stamp,
                              RowFinder& finder) {
  double lr_scale = stamp.lr_scale * config_->schedule.Factor(stamp.clock);
  if (config_->staleness_scaling) {
    lr_scale /= 1 + static_cast<double>(stamp.staleness);
  }
  ApplyResult result;
  const Update update{
      .stamp = stamp,
      .lr_scale = lr_scale,
      .prepares =
          !stamp.initial && PreparesGradients(*config_, stamp.with_pulled),
      .result = result};
  if (update.prepares) prepared_.resize(config_->dim);
  ApplyDistinct(keys, grads, update, finder);
  return result;
}

void TableShard::ApplyDistinct(absl::Span<const Key> keys,
                               const float* const* grads, const Update& update,
                               RowFinder& finder) {
  const Codec& codec = *update.stamp.codec;
  const uint32_t per_key = update.stamp.with_pulled ? 2 : 1;
  if (!codec.in_place) decoded_.resize(size_t{per_key} * config_->dim);
  float* decoded = codec.in_place ? nullptr : decoded_.data();
  ApplyResult& result = update.result;
  if (pending_keys_ > 0 || newest_deletion_ > 0 || has_cold()) {
    for (const Key key : keys.subspan(0, 256)) stubs_.PrefetchKey(key);
  }
  // Scratch memory and the observer take one row at a time.
  const bool batches = codec.in_place && !update.prepares &&
                       !format_.is_narrow() && observer_ == nullptr;
  uint32_t batch_rows[kRuleRowsMax];
  const float* batch_grads[kRuleRowsMax];
  size_t batched = 0;
  for (size_t i = 0; i < keys.size(); ++i) {
    const uint32_t row = finder.Next();
    const float* grad = codec.Floats(grads[i], config_->dim, per_key, decoded);
    if (row == kNoRow) {
      const uint32_t stub = stubs_.Find(keys[i]);
      if ((config_->admit_after > 1 || stub != kNoRow) &&
          !Admit(keys[i], stub, update.stamp)) {
        continue;
      }
      const bool created = CreateRow(keys[i], stub, grad, update);
      result.rows_created += created ? 1 : 0;
      ++(created ? result.rows_updated : result.rows_skipped);
    } else if (!IsNewTo(row, update.stamp)) {
      continue;
    } else if (batches) {
      batch_rows[batched] = row;
      batch_grads[batched++] = grad;
      if (batched == kRuleRowsMax || batched * rows_.stride() >= kRuleBytes) {
        UpdateRows({batch_rows, std::exchange(batched, 0)}, batch_grads,
                   update);
      }
    } else {
      const bool updated = UpdateRow(row, grad, update);
      ++(updated ? result.rows_updated : result.rows_skipped);
    }
  }
  if (batched > 0) UpdateRows({batch_rows, batched}, batch_grads, update);
}

inline void TableShard::Stamp(uint32_t row, RowHeader& header,
                              const PushStamp& stamp) {
  header.lsn = stamp.lsn;
  header.last_use = stamp.last_use;
  if (header.count != std::numeric_limits<uint32_t>::max()) ++header.count;
  rows_.SetDirty(row);
}

void TableShard::UpdateRows(absl::Span<const uint32_t> numbers,
                            const float* const* grads, const Update& update) {
  std::byte* rows[kRuleRowsMax];
  bool skipped[kRuleRowsMax] = {};
  for (size_t i = 0; i < numbers.size(); ++i) {
    rows[i] = rows_.Row(numbers[i]);
    if (IsSummed(numbers[i])) checksum_ -= HashOf(rows[i]);
  }
  const uint32_t unchanged = config_->rule->Apply({.dim = config_->dim,
                                                   .rows = rows,
                                                   .grads = grads,
                                                   .n = numbers.size(),
                                                   .lr_scale = update.lr_scale,
                                                   .skipped = skipped});
  update.result.rows_skipped += unchanged;
  update.result.rows_updated += numbers.size() - unchanged;
  if (unchanged < numbers.size()) {
    newest_lsn_ = std::max(newest_lsn_, update.stamp.lsn);
  }
  const bool counts_uses = budgeted();
  for (size_t i = 0; i < numbers.size(); ++i) {
    if (!skipped[i]) {
      Stamp(numbers[i], HeaderOf(rows[i]), update.stamp);
      if (counts_uses) rows_.CountUse(numbers[i], RowUse::kUpdate);
    }
    if (IsSummed(numbers[i])) checksum_ += HashOf(rows[i]);
  }
}

// Values given for the first time leave a row that is there alone; so does a
// record that is applied again, of which the row may have been stored.
bool TableShard::IsNewTo(uint32_t row, const PushStamp& stamp) const {
  return !stamp.initial &&
         (!stamp.replaying || rows_.Header(row).lsn < stamp.lsn);
}

bool TableShard::UpdateRow(uint32_t number, const float* grad,
                           const Update& update) {
  std::byte* row = rows_.Row(number);
  if (observer_ != nullptr) observer_->BeforeChange(rows_.Record(number));
  if (IsSummed(number)) checksum_ -= HashOf(row);
  const bool updated = ApplyRule(row, grad, update);
  if (updated) Touch(number, update.stamp);
  if (!updated && observer_ != nullptr) observer_->ChangeSkipped();
  if (IsSummed(number)) checksum_ += HashOf(row);
  return updated;
}

// False: the row is as it was.
bool TableShard::ApplyRule(std::byte* row, const float* grad,
                           const Update& update) {
  std::byte* wide = format_.is_narrow() ? format_.Widen(row) : row;
  grad = Prepare(grad, wide, update);
  const bool applied = config_->rule->Apply({.dim = config_->dim,
                                             .rows = &wide,
                                             .grads = &grad,
                                             .n = 1,
                                             .lr_scale = update.lr_scale}) == 0;
  return applied &&
         (wide == row || format_.Narrow(wide, update.stamp.lsn, row));
}

// The gradient as the rule is to see it, until the next call.
const float* TableShard::Prepare(const float* grad, const std::byte* row,
                                 const Update& update) {
  if (!update.prepares) return grad;
  const auto* behind = reinterpret_cast<const float*>(
      reinterpret_cast<const std::byte*>(grad) + format_.wide().value_bytes());
  const bool mended =
      PrepareGradient(*config_,
                      {.grad = grad,
                       .pulled = update.stamp.with_pulled ? behind : nullptr,
                       .value = ValueOf(row)},
                      config_->dim, prepared_.data());
  update.result.rows_clipped += mended ? 1 : 0;
  return prepared_.data();
}

// The row is linked only when its first update has succeeded: a gradient that
// is refused leaves nothing behind.
bool TableShard::CreateRow(Key key, uint32_t stub, const float* grad,
                           const Update& update) {
  if (rows() >= rows_max_) return false;
  const uint32_t seen =
      std::max(std::max(config_->admit_after, 1U) - 1,
               stub == kNoRow ? 0 : stubs_.Header(stub).count);
  const uint32_t number = AllocateRow();
  std::byte* row = rows_.Row(number);
  HeaderOf(row) = RowHeader{
      .key = key, .lsn = 0, .last_use = 0, .count = seen, .tag = 0, .step = 0};
  if (update.stamp.initial) {
    format_.SetValue(grad, row);
  } else {
    format_.SetInitialValue(key, row);
  }
  std::memset(row + layout().slots_offset(), 0,
              layout().record_bytes() - layout().slots_offset());
  if (!update.stamp.initial && !ApplyRule(row, grad, update)) {
    rows_.Discard(number);
    return false;
  }
  if (stub != kNoRow) {
    if (observer_ != nullptr && stubs_.Header(stub).count > 0) {
      observer_->BeforeChange(stubs_.Record(stub));
    }
    RemoveStub(stub);
  }
  rows_.Link(number);
  Touch(number, update.stamp);
  if (IsSummed(number)) checksum_ += HashOf(row);
  return true;
}

void TableShard::Touch(uint32_t row, const PushStamp& stamp) {
  Stamp(row, rows_.Header(row), stamp);
  newest_lsn_ = std::max(newest_lsn_, stamp.lsn);
  if (budgeted()) rows_.CountUse(row, RowUse::kUpdate);
}

}  // namespace paramo
