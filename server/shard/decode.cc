#include "server/shard/decode.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <functional>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/slice.h"
#include "common/codec/compressed.h"
#include "common/routing/routing.h"
#include "common/update/finite.h"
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
DecodeError CheckRows(const TablePart& part, uint32_t dim, size_t per_key) {
  const Codec& codec = *part.codec;
  if (codec.valid == nullptr) return {};
  for (size_t i = 0; i < part.rows.size(); ++i) {
    const auto* row = reinterpret_cast<const uint8_t*>(part.rows[i]);
    for (size_t at = 0; at < per_key; ++at, row += codec.row_bytes(dim)) {
      if (EncodedBytes(codec, row, dim) * per_key == part.row_bytes &&
          codec.valid(row, dim)) {
        continue;
      }
      return Wrong(wire::Reason::kCodec,
                   absl::StrCat("the values of key ", part.keys[i], " (row ", i,
                                " of ", part.rows.size(), ") are no row in ",
                                codec.name, "; see docs/formats/codecs.md"));
    }
  }
  return {};
}

// Bounds what a top-k or sign section expands to. Summing duplicate keys would
// decode all its rows at once.
DecodeError CheckCompressed(const TablePart& part, uint32_t dim) {
  if (part.with_pulled() || part.initial()) {
    return Wrong(wire::Reason::kUnsupported,
                 "pulled and initial values cannot be compressed");
  }
  if (part.keys.size() * dim * sizeof(float) > kPushBytesMax) {
    return Wrong(wire::Reason::kDimensions,
                 absl::StrCat(part.keys.size(), " compressed rows of dim ", dim,
                              " decode to more than ", kPushBytesMax,
                              " bytes; send fewer keys at a time"));
  }
  if (std::ranges::adjacent_find(part.keys, std::greater_equal()) !=
      part.keys.end()) {
    return Wrong(wire::Reason::kKeys,
                 "the keys of compressed rows must be strictly ascending");
  }
  return {};
}

// The encoded size that every row of the section must have.
size_t FirstRowBytes(const Rope& rope, const TablePart& part, uint32_t dim) {
  uint8_t head[kTopKHeaderBytes] = {};
  const size_t prefix = part.form().prefix_bytes();
  const wire::ByteRange values = part.value_block;
  if (part.codec->id == kCodecTopK && values.size >= prefix + sizeof(head)) {
    rope.Copy(values.offset + prefix, sizeof(head), head);
  }
  return EncodedBytes(*part.codec, head, dim);
}

DecodeError CheckTags(const TablePart& part) {
  for (size_t i = 0; i < part.keys.size(); ++i) {
    float tag = 0;
    std::memcpy(&tag, static_cast<const void*>(part.rows[i]), sizeof(tag));
    if (std::isfinite(tag) && tag >= 0) continue;
    return Wrong(wire::Reason::kNonFinite,
                 absl::StrCat("the tag of key ", part.keys[i], " is ", tag,
                              "; it must be finite and not negative"));
  }
  return {};
}

}  // namespace

DecodeError ListParts(SectionTask& task) {
  if (!task.parts.empty()) return {};
  const wire::SectionView& section = task.section;
  const auto add = [&](const wire::PartView& view) {
    const size_t first = (view.keys.offset - section.keys.offset) / sizeof(Key);
    if (task.parts.empty() && first > 0) {
      task.parts.reserve(first * sizeof(Key) / sizeof(wire::BundleEntry));
    }
    TablePart& part = task.parts.emplace_back();
    part.entry = view.entry;
    part.key_block = view.keys;
    part.value_block = view.values;
    part.keys = SliceUpTo(task.keys, first, view.entry.keys);
    if (!task.is_pull) part.rows = SliceUpTo(task.rows, first, view.entry.keys);
  };
  if (task.directory == nullptr || !section.header.is_bundle()) {
    return {wire::ForEachPart(task.data->rope, section, add),
            wire::Reason::kMalformed};
  }
  wire::ByteRange keys = {task.directory->keys_offset, 0};
  wire::ByteRange values = {section.values.offset, 0};
  for (const ListedPart& listed : task.directory->parts) {
    keys = {keys.offset + keys.size, listed.entry.keys * sizeof(Key)};
    values = {values.offset + values.size, listed.entry.value_bytes};
    add({listed.entry, keys, values});
  }
  return {task.directory->status, wire::Reason::kMalformed};
}

DecodeError CheckPushedBundle(const SectionTask& task) {
  absl::InlinedVector<TableId, 64> tables;
  tables.reserve(task.parts.size());
  for (const TablePart& part : task.parts) {
    if (part.rejected() || part.entry.reason != 0) {
      return Wrong(wire::Reason::kMalformed,
                   "malformed bundle: code and reason of a part must be 0");
    }
    if (part.form().has(wire::Form::kTags)) {
      return Wrong(wire::Reason::kMalformed,
                   "malformed bundle: pushed tags need a section of their own");
    }
    tables.push_back(part.table());
  }
  if (!std::ranges::is_sorted(tables)) std::ranges::sort(tables);
  const auto twice = std::adjacent_find(tables.begin(), tables.end());
  if (twice == tables.end()) return {};
  return Wrong(wire::Reason::kMalformed,
               absl::StrCat("malformed bundle: it pushes table ", *twice,
                            " twice; use two sections"));
}

DecodeError DecodeKeyBlock(const Rope& rope, TablePart& part) {
  if (part.key_block.size % sizeof(Key) != 0) {
    return Wrong(wire::Reason::kKeys,
                 absl::StrCat("key block of ", part.key_block.size,
                              " bytes is not a multiple of 8; keys are u64, "
                              "little-endian"));
  }
  rope.Copy(part.key_block.offset, part.key_block.size, part.keys.data());
  return {};
}

DecodeError DecodeKeys(const Rope& rope, TablePart& part, ShardId shard,
                       uint32_t shard_count) {
  DecodeError error = DecodeKeyBlock(rope, part);
  if (!error.status.ok()) return error;
  for (Key key : part.keys) {
    const ShardId owner = ShardOf(part.table(), key, shard_count);
    if (owner != shard) {
      return Wrong(wire::Reason::kKeys,
                   absl::StrCat("key ", key, " of table ", part.table(),
                                " belongs to shard ", owner, ", not ", shard,
                                "; see docs/formats/routing.md"));
    }
  }
  return {};
}

DecodeError CheckExtras(const TablePart& part, const TableConfig& table) {
  const bool pulled = part.with_pulled();
  const bool initial = part.initial();
  if ((pulled || initial) && part.form().edits()) {
    return Wrong(wire::Reason::kUnsupported,
                 "an assign or delete cannot carry pulled or initial values");
  }
  const bool assigns = part.form().has(wire::Form::kAssign | wire::Form::kTags);
  if (!pulled && !initial && !assigns) return {};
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
  for (size_t i = 1; i < part.keys.size(); ++i) {
    if (part.keys[i - 1] < part.keys[i]) continue;
    return Wrong(wire::Reason::kKeys,
                 "keys that come with pulled, first or assigned values must "
                 "be strictly ascending: no duplicates, sorted");
  }
  return {};
}

DecodeError CheckValues(const TablePart& part, const TableConfig& table) {
  const wire::Form form = part.form();
  if (form.has(wire::Form::kDelete)) return {};
  if (form.has(wire::Form::kTags)) return CheckTags(part);
  if (!form.has(wire::Form::kAssign)) {
    return {CheckFinite(table, part.keys, part.rows.data(), part.with_pulled(),
                        part.initial(), *part.codec),
            wire::Reason::kNonFinite};
  }
  const size_t floats =
      table.dim + (form.has(wire::Form::kSlots) ? table.SlotFloats() : 0);
  for (size_t i = 0; i < part.keys.size(); ++i) {
    if (AllFinite(part.rows[i], floats)) continue;
    return Wrong(wire::Reason::kNonFinite,
                 absl::StrCat("the row assigned to key ", part.keys[i],
                              " has a NaN or an infinity"));
  }
  return {CheckStorageRange(table, part.keys, part.rows.data()),
          wire::Reason::kNonFinite};
}

absl::StatusOr<const Codec*> CodecOf(uint32_t field, bool is_pull) {
  if (field == kCodecF32) return &F32();
  const wire::Form form(field);
  const uint32_t id = wire::Form::CodecOf(field);
  const bool valid =
      (is_pull ? form.IsValidForPull() : form.IsValidForPush()) &&
      (id == kCodecF32 || !form.has(~wire::Form::kLrScale));
  if (valid && !is_pull) return FindPushCodec(id);
  return FindCodec(valid ? id : field);  // no codec has a form's bits
}

DecodeError DecodeRows(const Rope& rope, TablePart& part,
                       const TableConfig& table) {
  return DecodeRows(
      rope, part, table.dim,
      part.form().has(wire::Form::kSlots) ? table.SlotFloats() : 0);
}

DecodeError DecodeRows(const Rope& rope, TablePart& part, uint32_t dim,
                       size_t slot_floats) {
  auto codec = CodecOf(part.entry.codec, /*is_pull=*/false);
  if (!codec.ok()) return {codec.status(), wire::Reason::kCodec};
  part.codec = *codec;
  if (part.codec->needs_memory) {
    DecodeError error = CheckCompressed(part, dim);
    if (!error.status.ok()) return error;
  }
  const size_t per_key = part.with_pulled() ? 2 : 1;
  const wire::Form form = part.form();
  const size_t row_bytes =
      form.RowBytes(per_key * FirstRowBytes(rope, part, dim), slot_floats);
  part.row_bytes = row_bytes;
  // No overflow: keys are bounded by kKeysMax and dim by kDimMax.
  size_t expected = form.prefix_bytes() + part.keys.size() * row_bytes;
  if (part.value_block.size != expected) {
    return Wrong(
        wire::Reason::kDimensions,
        absl::StrCat("value block has ", part.value_block.size, " bytes; ",
                     part.keys.size(), " keys of dim ", dim,
                     part.with_pulled() ? " and their pulled values" : "",
                     " in ", (*codec)->name, " take ", expected));
  }
  if (form.has(wire::Form::kDelete)) return {};
  if (form.has(wire::Form::kLrScale)) {
    rope.Copy(part.value_block.offset, sizeof(part.lr_scale), &part.lr_scale);
    if (!wire::IsValidLrScale(part.lr_scale)) {
      return Wrong(wire::Reason::kUnsupported,
                   absl::StrCat("lr_scale is ", part.lr_scale,
                                "; it must be 0 to ", wire::kLrScaleMax));
    }
  }
  const size_t offset = part.value_block.offset + form.prefix_bytes();
  size_t seams =
      PointAtRows(rope, offset, row_bytes, absl::MakeSpan(part.rows));
  if (seams > 0) {
    part.seams = std::shared_ptr<uint8_t[]>(new uint8_t[seams * row_bytes]);
  }
  uint8_t* copy = part.seams.get();
  for (size_t i = 0; seams > 0 && i < part.rows.size(); ++i) {
    if (part.rows[i] != nullptr) continue;
    rope.Copy(offset + i * row_bytes, row_bytes, copy);
    part.rows[i] = reinterpret_cast<const float*>(copy);
    copy += row_bytes;
  }
  return CheckRows(part, dim, per_key);
}

}  // namespace paramo
