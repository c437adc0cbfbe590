#include "server/shard/decode.h"

#include <algorithm>
#include <cstring>
#include <functional>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/codec/compressed.h"
#include "common/routing/routing.h"
#include "server/rule/finite.h"
#include "server/table/table_shard.h"

namespace paramo {
namespace {

DecodeError Wrong(wire::Reason reason, std::string message) {
  return {absl::InvalidArgumentError(message), reason};
}

// Points rows[0..n) at the rows of a block of `row_bytes` each that begins at
// `offset`. Returns how many rows straddle a seam; their addresses are null.
size_t PointAtRows(const Rope& rope, size_t offset, size_t row_bytes,
                   absl::Span<const float*> rows) {
  size_t seams = 0;
  size_t piece_start = 0;
  size_t row = 0;
  for (const Piece& piece : rope.pieces()) {
    size_t piece_end = piece_start + piece.size;
    for (; row < rows.size(); ++row) {
      size_t at = offset + row * row_bytes;
      if (at >= piece_end) break;
      if (at + row_bytes <= piece_end) {
        rows[row] =
            reinterpret_cast<const float*>(piece.data + (at - piece_start));
      } else {
        rows[row] = nullptr;
        ++seams;
      }
    }
    piece_start = piece_end;
  }
  return seams;
}

// Whether each row, or both rows of a key, are such as the codec makes.
DecodeError CheckRows(const SectionTask& task, uint32_t dim, size_t per_key) {
  const Codec& codec = *task.codec;
  if (codec.valid == nullptr) return {};
  for (size_t i = 0; i < task.rows.size(); ++i) {
    const auto* row = reinterpret_cast<const uint8_t*>(task.rows[i]);
    for (size_t at = 0; at < per_key; ++at, row += codec.row_bytes(dim)) {
      if (EncodedBytes(codec, row, dim) * per_key == task.row_bytes &&
          codec.valid(row, dim)) {
        continue;
      }
      return Wrong(wire::Reason::kCodec,
                   absl::StrCat("the values of key ", task.keys[i], " (row ", i,
                                " of ", task.rows.size(), ") are no row in ",
                                codec.name, "; see docs/formats/codecs.md"));
    }
  }
  return {};
}

// Bounds what a top-k or sign section expands to. Summing duplicate keys would
// decode all its rows at once.
DecodeError CheckCompressed(const SectionTask& task, uint32_t dim) {
  if (task.header().with_pulled() || task.header().initial()) {
    return Wrong(wire::Reason::kUnsupported,
                 "pulled and initial values cannot be compressed");
  }
  if (task.keys.size() * dim * sizeof(float) > kPushBytesMax) {
    return Wrong(wire::Reason::kDimensions,
                 absl::StrCat(task.keys.size(), " compressed rows of dim ", dim,
                              " decode to more than ", kPushBytesMax,
                              " bytes; send fewer keys at a time"));
  }
  if (std::ranges::adjacent_find(task.keys, std::greater_equal()) !=
      task.keys.end()) {
    return Wrong(wire::Reason::kKeys,
                 "the keys of compressed rows must be strictly ascending");
  }
  return {};
}

// The encoded size that every row of the section must have.
size_t FirstRowBytes(const SectionTask& task, uint32_t dim) {
  uint8_t head[kTopKHeaderBytes] = {};
  const size_t prefix = task.form().prefix_bytes();
  const wire::ByteRange values = task.section.values;
  if (task.codec->id == kCodecTopK && values.size >= prefix + sizeof(head)) {
    task.data->rope.Copy(values.offset + prefix, sizeof(head), head);
  }
  return EncodedBytes(*task.codec, head, dim);
}

}  // namespace

DecodeError DecodeKeyBlock(SectionTask& task) {
  if (task.section.keys.size % sizeof(Key) != 0) {
    return Wrong(wire::Reason::kKeys,
                 absl::StrCat("key block of ", task.section.keys.size,
                              " bytes is not a multiple of 8; keys are u64, "
                              "little-endian"));
  }
  task.data->rope.Copy(task.section.keys.offset, task.section.keys.size,
                       task.keys.data());
  return {};
}

DecodeError DecodeKeys(SectionTask& task, uint32_t shard_count) {
  if (task.decoded) return {};
  DecodeError error = DecodeKeyBlock(task);
  if (!error.status.ok()) return error;
  const wire::SectionHeader& header = task.header();
  for (Key key : task.keys) {
    ShardId shard = ShardOf(header.table, key, shard_count);
    if (shard != header.shard) {
      return Wrong(wire::Reason::kKeys,
                   absl::StrCat("key ", key, " of table ", header.table,
                                " belongs to shard ", shard, ", not ",
                                header.shard, "; see docs/formats/routing.md"));
    }
  }
  return {};
}

DecodeError CheckExtras(const SectionTask& task, const TableConfig& table) {
  const bool pulled = task.header().with_pulled();
  const bool initial = task.header().initial();
  if ((pulled || initial) && task.form().edits()) {
    return Wrong(wire::Reason::kUnsupported,
                 "an assign or delete cannot carry pulled or initial values");
  }
  if (!pulled && !initial && !task.form().has(wire::Form::kAssign)) return {};
  if (pulled && initial) {
    return Wrong(wire::Reason::kUnsupported,
                 "first values of rows are no gradients: they come without "
                 "pulled values");
  }
  if (pulled && table.delay_compensation == 0) {
    return Wrong(wire::Reason::kUnsupported,
                 absl::StrCat("table ", table.name,
                              " has no delay "
                              "compensation, so it takes no pulled values: set "
                              "delay_compensation, or push gradients alone"));
  }
  for (size_t i = 1; i < task.keys.size(); ++i) {
    if (task.keys[i - 1] < task.keys[i]) continue;
    return Wrong(wire::Reason::kKeys,
                 "keys that come with pulled, first or assigned values must "
                 "be strictly ascending: no duplicates, sorted");
  }
  return {};
}

DecodeError CheckValues(const SectionTask& task, const TableConfig& table) {
  const wire::Form form = task.form();
  if (form.has(wire::Form::kDelete)) return {};
  if (!form.has(wire::Form::kAssign)) {
    return {CheckFinite(table, task.keys, task.rows.data(),
                        task.header().with_pulled(), task.header().initial(),
                        *task.codec),
            wire::Reason::kNonFinite};
  }
  const size_t floats =
      table.dim + (form.has(wire::Form::kSlots) ? table.SlotFloats() : 0);
  for (size_t i = 0; i < task.keys.size(); ++i) {
    if (AllFinite(task.rows[i], floats)) continue;
    return Wrong(wire::Reason::kNonFinite,
                 absl::StrCat("the row assigned to key ", task.keys[i],
                              " has a NaN or an infinity"));
  }
  return {CheckStorageRange(table, task.keys, task.rows.data()),
          wire::Reason::kNonFinite};
}

absl::StatusOr<const Codec*> CodecOf(const wire::SectionHeader& header,
                                     bool is_pull) {
  const wire::Form form(header.codec);
  const uint32_t id = wire::Form::CodecOf(header.codec);
  const bool valid =
      (is_pull ? form.IsValidForPull() : form.IsValidForPush()) &&
      (id == kCodecF32 || !form.has(~wire::Form::kLrScale));
  if (valid && !is_pull) return FindPushCodec(id);
  return FindCodec(valid ? id : header.codec);  // no codec has a form's bits
}

DecodeError DecodeRows(SectionTask& task, uint32_t dim, size_t slot_floats) {
  if (task.decoded) return {};
  auto codec = CodecOf(task.header(), /*is_pull=*/false);
  if (!codec.ok()) return {codec.status(), wire::Reason::kCodec};
  task.codec = *codec;
  if (task.codec->needs_memory) {
    DecodeError error = CheckCompressed(task, dim);
    if (!error.status.ok()) return error;
  }
  const size_t per_key = task.header().with_pulled() ? 2 : 1;
  const wire::Form form = task.form();
  const size_t row_bytes =
      form.RowBytes(per_key * FirstRowBytes(task, dim), slot_floats);
  task.row_bytes = row_bytes;
  // No overflow: keys are bounded by kKeysMax and dim by kDimMax.
  size_t expected = form.prefix_bytes() + task.keys.size() * row_bytes;
  if (task.section.values.size != expected) {
    return Wrong(
        wire::Reason::kDimensions,
        absl::StrCat(
            "value block has ", task.section.values.size, " bytes; ",
            task.keys.size(), " keys of dim ", dim,
            task.header().with_pulled() ? " and their pulled values" : "",
            " in ", (*codec)->name, " take ", expected));
  }
  if (form.has(wire::Form::kDelete)) return {};
  if (form.has(wire::Form::kLrScale)) {
    task.data->rope.Copy(task.section.values.offset, sizeof(task.lr_scale),
                         &task.lr_scale);
    if (!wire::IsValidLrScale(task.lr_scale)) {
      return Wrong(wire::Reason::kUnsupported,
                   absl::StrCat("lr_scale is ", task.lr_scale,
                                "; it must be 0 to ", wire::kLrScaleMax));
    }
  }
  const size_t offset = task.section.values.offset + form.prefix_bytes();
  size_t seams = PointAtRows(task.data->rope, offset, row_bytes, task.rows);
  if (seams > 0) {
    task.seams = std::shared_ptr<uint8_t[]>(new uint8_t[seams * row_bytes]);
  }
  uint8_t* copy = task.seams.get();
  for (size_t i = 0; seams > 0 && i < task.rows.size(); ++i) {
    if (task.rows[i] != nullptr) continue;
    task.data->rope.Copy(offset + i * row_bytes, row_bytes, copy);
    task.rows[i] = reinterpret_cast<const float*>(copy);
    copy += row_bytes;
  }
  return CheckRows(task, dim, per_key);
}

}  // namespace paramo
