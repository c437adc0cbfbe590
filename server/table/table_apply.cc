// TableShard: what a push does.
#include <algorithm>
#include <cstring>
#include <limits>

#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "server/table/gradient.h"
#include "server/table/row_finder.h"
#include "server/table/table_shard.h"

namespace paramo {
namespace {

// Index of the first key of whose `per_key` rows one is not finite; n: none.
size_t FirstNonFinite(const float* const* grads, size_t n, uint32_t dim,
                      uint32_t per_key, const Codec& codec) {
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

absl::Status CheckFinite(const TableConfig& table, absl::Span<const Key> keys,
                         const float* const* grads, bool with_pulled,
                         bool initial, const Codec& codec) {
  if (table.policy != NonFinitePolicy::kReject && !initial) {
    return absl::OkStatus();
  }
  const size_t bad =
      FirstNonFinite(grads, keys.size(), table.dim, with_pulled ? 2 : 1, codec);
  if (bad == keys.size()) return absl::OkStatus();
  return absl::InvalidArgumentError(absl::StrCat(
      "the gradient of key ", keys[bad], " (row ", bad, " of ", keys.size(),
      ") holds a NaN or an infinity; nothing was applied. Mend the gradient, "
      "or let the table skip such rows or clip them (non_finite)"));
}

absl::Status TableShard::CheckFinite(absl::Span<const Key> keys,
                                     const float* const* grads,
                                     bool with_pulled, bool initial,
                                     const Codec& codec) const {
  return paramo::CheckFinite(config_, keys, grads, with_pulled, initial, codec);
}

absl::Status TableShard::CheckRoom(absl::Span<const Key> keys) const {
  if (rows() + keys.size() <= rows_max_) return absl::OkStatus();
  // Near the limit only the missing keys count. Duplicates count twice: that
  // refuses a little early, within one push of the limit.
  uint64_t missing = 0;
  for (const Key key : keys) {
    missing += Find(key) == nullptr && !IsCold(key) ? 1 : 0;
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
  double lr_scale = stamp.lr_scale * config_.schedule.Factor(stamp.clock);
  if (config_.staleness_scaling) {
    lr_scale /= 1 + static_cast<double>(stamp.staleness);
  }
  ApplyResult result;
  const Update update{.stamp = stamp,
                      .lr_scale = lr_scale,
                      .prepares = !stamp.initial &&
                                  PreparesGradients(config_, stamp.with_pulled),
                      .result = result};
  if (update.prepares) prepared_.resize(layout_.dim());

  distinct_.Set(keys, grads, layout_.dim(), *stamp.codec);
  // A sum of duplicates has no pulled values behind it, and is no first value.
  PARAMO_CHECK((!stamp.with_pulled && !stamp.initial) ||
               distinct_.keys().size() == keys.size());
  ApplyDistinct(update);
  distinct_.Trim();
  return result;
}

void TableShard::ApplyDistinct(const Update& update) {
  const absl::Span<const Key> keys = distinct_.keys();
  const Codec& codec = distinct_.codec();
  const uint32_t per_key = update.stamp.with_pulled ? 2 : 1;
  if (!codec.in_place) decoded_.resize(size_t{per_key} * layout_.dim());
  ApplyResult& result = update.result;
  RowFinder finder(index_, arena_, keys, layout_.record_bytes());
  for (size_t i = 0; i < keys.size(); ++i) {
    const uint32_t row = finder.Next();
    for (const uint32_t soon : finder.begun()) {
      if (soon != kNoRow) __builtin_prefetch(&dirty_[soon / 64], /*rw=*/1);
    }
    const float* grad = codec.Floats(distinct_.grads()[i], layout_.dim(),
                                     per_key, decoded_.data());
    if (row == kNoRow) {
      if (config_.admit_after > 1 && !Admit(keys[i], update.stamp)) continue;
      const bool created = CreateRow(keys[i], grad, update);
      result.rows_created += created ? 1 : 0;
      ++(created ? result.rows_updated : result.rows_skipped);
    } else if (IsNewTo(row, update.stamp)) {
      const bool updated = UpdateRow(row, grad, update);
      ++(updated ? result.rows_updated : result.rows_skipped);
    }
  }
}

// Values given for the first time leave a row that is there alone; so does a
// record that is applied again, of which the row may have been stored.
bool TableShard::IsNewTo(uint32_t row, const PushStamp& stamp) const {
  return !stamp.initial &&
         (!stamp.replaying || HeaderOf(arena_.Row(row)).lsn < stamp.lsn);
}

bool TableShard::UpdateRow(uint32_t number, const float* grad,
                           const Update& update) {
  std::byte* row = arena_.Row(number);
  if (observer_ != nullptr) observer_->BeforeChange(RecordOf(number));
  if (IsSummed(number)) checksum_ -= HashOf(row);
  const bool updated = ApplyRule(row, Prepare(grad, row, update), update);
  if (updated) Touch(number, update.stamp);
  if (!updated && observer_ != nullptr) observer_->ChangeSkipped();
  if (IsSummed(number)) checksum_ += HashOf(row);
  return updated;
}

// False: the row is as it was.
bool TableShard::ApplyRule(std::byte* row, const float* grad,
                           const Update& update) const {
  return config_.rule->Apply({.dim = layout_.dim(),
                              .rows = &row,
                              .grads = &grad,
                              .n = 1,
                              .lr_scale = update.lr_scale}) == 0;
}

// The gradient as the rule is to see it, until the next call.
const float* TableShard::Prepare(const float* grad, const std::byte* row,
                                 const Update& update) {
  if (!update.prepares) return grad;
  const auto* behind = reinterpret_cast<const float*>(
      reinterpret_cast<const std::byte*>(grad) + layout_.value_bytes());
  const bool mended =
      PrepareGradient(config_,
                      {.grad = grad,
                       .pulled = update.stamp.with_pulled ? behind : nullptr,
                       .value = ValueOf(row)},
                      layout_.dim(), prepared_.data());
  update.result.rows_clipped += mended ? 1 : 0;
  return prepared_.data();
}

// The row is linked only when its first update has succeeded: a gradient that
// is refused leaves nothing behind.
bool TableShard::CreateRow(Key key, const float* grad, const Update& update) {
  PARAMO_CHECK(!IsCold(key));
  if (rows() >= rows_max_) return false;
  const uint32_t number = TakeRow();
  std::byte* row = arena_.Row(number);
  HeaderOf(row) = RowHeader{.key = key,
                            .lsn = 0,
                            .last_use = 0,
                            .count = std::max(config_.admit_after, 1u) - 1,
                            .snapshot_generation = 0,
                            .step = 0};
  if (update.stamp.initial) {
    std::memcpy(ValueOf(row), grad, layout_.value_bytes());
  } else {
    config_.initializer.Fill(config_.seed, key, ValueOf(row), layout_.dim());
  }
  std::memset(row + layout_.slots_offset(), 0,
              layout_.record_bytes() - layout_.slots_offset());
  if (!update.stamp.initial &&
      !ApplyRule(row, Prepare(grad, row, update), update)) {
    arena_.Free(number);
    return false;
  }
  if (IsPending(key)) {
    if (observer_ != nullptr) observer_->BeforeChange(ReadRecord(key));
    pending_.Erase(key);
  }
  Link(key, number);
  Touch(number, update.stamp);
  if (IsSummed(number)) checksum_ += HashOf(row);
  return true;
}

void TableShard::Touch(uint32_t row, const PushStamp& stamp) {
  RowHeader& header = HeaderOf(arena_.Row(row));
  header.lsn = stamp.lsn;
  newest_lsn_ = std::max(newest_lsn_, stamp.lsn);
  header.last_use = stamp.last_use;
  if (header.count != std::numeric_limits<uint32_t>::max()) ++header.count;
  SetDirty(row);
}

}  // namespace paramo
