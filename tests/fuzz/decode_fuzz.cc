// Keys and rows of one section. The last bytes choose dimension, shards,
// flags, codec, the cut into pieces and the size of the key block; the rest is
// the section's two blocks. Oracle: what is accepted has the size that its
// header says, and is the bytes of the message.
#include "server/shard/decode.h"

#include <algorithm>
#include <cmath>

#include "common/codec/compressed.h"
#include "common/routing/routing.h"
#include "tests/fuzz/fuzz_input.h"

namespace paramo {
namespace {

void CheckKeys(const TablePart& part, const std::string& bytes, ShardId shard,
               uint32_t shard_count) {
  PARAMO_CHECK(part.key_block.size % 8 == 0);
  for (size_t i = 0; i < part.keys.size(); ++i) {
    PARAMO_CHECK(std::memcmp(&part.keys[i], bytes.data() + 8 * i, 8) == 0);
    PARAMO_CHECK(ShardOf(part.table(), part.keys[i], shard_count) == shard);
  }
}

// In vectors as alone; and what is finite stays so when it is encoded again.
void CheckDecoded(const Codec& codec, const float* row, uint32_t dim) {
  const auto* bytes = reinterpret_cast<const uint8_t*>(row);
  std::vector<float> vector(dim), scalar(dim);
  codec.decode(bytes, dim, vector.data());
  codec.decode_scalar(bytes, dim, scalar.data());
  PARAMO_CHECK(std::memcmp(vector.data(), scalar.data(), 4 * dim) == 0);
  PARAMO_CHECK(
      codec.finite(bytes, dim) ==
      std::ranges::all_of(vector, [](float x) { return std::isfinite(x); }));
  if (codec.encode == nullptr) return;
  std::vector<uint8_t> again(codec.row_bytes(dim));
  codec.encode(vector.data(), dim, 0, again.data());
  codec.decode(again.data(), dim, scalar.data());
  for (uint32_t i = 0; i < dim; ++i) {
    if (!std::isfinite(vector[i])) return;
  }
  for (float value : scalar) PARAMO_CHECK(std::isfinite(value));
}

void CheckRows(const TablePart& part, const std::string& bytes, uint32_t dim) {
  const Codec& codec = *part.codec;
  PARAMO_CHECK(part.entry.codec == codec.id);
  const uint32_t per_key = part.with_pulled() ? 2 : 1;
  const size_t row_bytes =
      part.rows.empty() ? 0 : per_key * EncodedBytes(codec, part.rows[0], dim);
  PARAMO_CHECK(part.value_block.size == part.keys.size() * row_bytes);
  for (size_t i = 0; i < part.rows.size(); ++i) {
    PARAMO_CHECK(
        std::memcmp(part.rows[i],
                    bytes.data() + part.value_block.offset + i * row_bytes,
                    row_bytes) == 0);
    CheckDecoded(codec, part.rows[i], dim);
  }
}

// Decodes the same bytes in every form but the plain one.
void CheckForms(const Rope& rope, TablePart& part, const std::string& bytes,
                uint32_t dim) {
  const uint32_t codec = part.entry.codec;
  for (uint32_t bits = 1; bits < 32; ++bits) {
    part.entry.codec = codec | bits * wire::Form::kLrScale;
    if (!DecodeRows(rope, part, dim, /*slot_floats=*/1).status.ok()) continue;
    PARAMO_CHECK(part.form().IsValidForPush());
    size_t at = part.value_block.offset + part.form().prefix_bytes();
    for (size_t i = 0; part.row_bytes > 0 && i < part.rows.size(); ++i) {
      PARAMO_CHECK(std::memcmp(part.rows[i], &bytes[at], part.row_bytes) == 0);
      at += part.row_bytes;
    }
    PARAMO_CHECK(at == bytes.size());
  }
  part.entry.codec = codec;
}

}  // namespace
}  // namespace paramo

PARAMO_FUZZ_TARGET(decode, const uint8_t* data, size_t size) {
  using namespace paramo;
  fuzz::Input input(data, size);
  TableConfig table;
  table.dim = static_cast<uint32_t>(1 + input.Choice(9));
  table.delay_compensation = static_cast<float>(input.Choice(2));
  const uint32_t shard_count = 1u << input.Choice(3);
  SectionTask task(nullptr);
  task.section.header.table = 1;
  task.section.header.shard = static_cast<uint32_t>(input.Choice(4));
  task.section.header.flags = static_cast<uint32_t>(input.Choice(8));
  task.section.header.codec = static_cast<uint32_t>(input.Choice(6));
  const size_t piece = 1 + input.Choice(64);
  const size_t key_bytes = input.Choice(256);
  const std::string bytes = input.Rest();

  task.data = std::make_shared<RequestData>();
  task.data->rope = fuzz::Sliced(bytes, piece);
  task.section.keys = {0, std::min(key_bytes, bytes.size())};
  task.section.values = {task.section.keys.size,
                         bytes.size() - task.section.keys.size};
  const size_t n = task.section.keys.size / 8;
  task.data->keys.resize(n);
  task.data->rows.resize(n);
  task.keys = absl::MakeSpan(task.data->keys);
  task.rows = absl::MakeSpan(task.data->rows);

  PARAMO_CHECK(ListParts(task).status.ok());
  const Rope& rope = task.data->rope;
  const ShardId shard = task.header().shard;
  TablePart& part = task.parts[0];

  if (!DecodeKeys(rope, part, shard, shard_count).status.ok()) return 0;
  CheckKeys(part, bytes, shard, shard_count);
  const bool extras_fit = CheckExtras(part, table).status.ok();
  if (extras_fit && (part.with_pulled() || part.initial())) {
    PARAMO_CHECK(std::adjacent_find(part.keys.begin(), part.keys.end(),
                                    std::greater_equal<Key>()) ==
                 part.keys.end());
  }
  CheckForms(rope, part, bytes, table.dim);
  if (!DecodeRows(rope, part, table.dim).status.ok()) return 0;
  CheckRows(part, bytes, table.dim);
  return 0;
}
