#include "server/shard/push_record.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/mem/buffer.h"
#include "common/wire/layout.h"
#include "server/shard/decode.h"

namespace paramo {
namespace {

// Whatever is taken can be logged: a section's header, and tag and length of
// its two blocks.
static_assert(kPushBytesMax + wire::kSectionHeaderBytes + 2 * 7 <=
              kLogPayloadBytesMax);

// Keys and rows of a split section's part, one behind the other.
std::string CopyPart(const TablePart& part) {
  const size_t row_bytes = part.row_bytes;
  std::string bytes;
  bytes.reserve(part.keys.size() * (sizeof(Key) + row_bytes));
  bytes.append(reinterpret_cast<const char*>(part.keys.data()),
               part.keys.size() * sizeof(Key));
  bytes.append(reinterpret_cast<const char*>(&part.lr_scale),
               part.form().prefix_bytes());
  for (const float* row : part.rows) {
    if (row_bytes == 0) break;  // a delete has no rows
    bytes.append(reinterpret_cast<const char*>(row), row_bytes);
  }
  return bytes;
}

// Both blocks of a bundle, with the rejections written into its directory.
std::string CopyWithRejections(const SectionTask& task) {
  const wire::ByteRange keys = task.section.keys;
  const wire::ByteRange values = task.section.values;
  std::string bytes(keys.size + values.size, '\0');
  task.data->rope.Copy(keys.offset, keys.size, bytes.data());
  task.data->rope.Copy(values.offset, values.size, bytes.data() + keys.size);
  for (size_t i = 0; i < task.parts.size(); ++i) {
    std::memcpy(&bytes[wire::DirectoryBytes(i)], &task.parts[i].entry,
                sizeof(wire::BundleEntry));
  }
  return bytes;
}

// `blocks`: `key_bytes` of key block, then the value block.
Rope EncodeCopy(const wire::SectionHeader& header, std::string blocks,
                size_t key_bytes) {
  struct Copy {
    Rope rope;
    wire::SectionFrame frame;
  };
  auto copy = std::make_shared<Copy>();
  copy->rope = Rope::FromString(std::move(blocks));
  return wire::EncodeSection(header, copy->rope, {0, key_bytes},
                             {key_bytes, copy->rope.size() - key_bytes},
                             copy->frame, copy);
}

}  // namespace

Rope EncodePush(const SectionTask& task) {
  if (task.decoded) {
    const TablePart& part = task.parts[0];
    return EncodeCopy(task.header(), CopyPart(part),
                      part.keys.size() * sizeof(Key));
  }
  if (std::ranges::any_of(task.parts, &TablePart::rejected)) {
    return EncodeCopy(task.header(), CopyWithRejections(task),
                      task.section.keys.size);
  }
  return wire::EncodeSection(task.header(), task.data->rope, task.section.keys,
                             task.section.values, *task.frame, task.data);
}

Rope EncodeDelete(ShardId shard, TableId table, absl::Span<Key> keys) {
  wire::SectionHeader header;
  header.shard = shard;
  header.table = table;
  header.codec = wire::Form::kDelete;
  const size_t bytes = keys.size() * sizeof(Key);
  return EncodeCopy(header, {reinterpret_cast<const char*>(keys.data()), bytes},
                    bytes);
}

bool OnlyDeletes(const Rope& rope, const wire::SectionView& section) {
  bool deletes = true;
  const absl::Status listed =
      wire::ForEachPart(rope, section, [&](const wire::PartView& part) {
        deletes &= wire::Form(part.entry.codec).has(wire::Form::kDelete);
      });
  return listed.ok() && deletes;
}

size_t RowBytesOf(const Rope& payload) {
  return payload.size() - wire::kSectionHeaderBytes;
}

absl::Status DecodePush(const Rope& payload, const ShardTables& tables,
                        SectionTask& task) {
  PARAMO_ASSIGN_OR_RETURN(task.section, wire::ParseSection(payload));
  task.data = std::make_shared<RequestData>();
  task.data->rope = payload;
  const size_t n = task.section.keys.size / sizeof(Key);
  task.data->keys.resize(n);
  task.data->rows.resize(n);
  task.keys = absl::MakeSpan(task.data->keys);
  task.rows = absl::MakeSpan(task.data->rows);
  // An unlogged payload takes a bundle's directory with it.
  if (task.header().is_bundle() && n == 0) return absl::OkStatus();
  DecodeError error = ListParts(task);
  tables.Resolve(task);
  for (TablePart& part : task.parts) {
    if (part.rejected()) {
      task.reply.parts.push_back({static_cast<uint32_t>(&part - &task.parts[0]),
                                  part.entry.code, part.entry.reason});
    }
    const TableConfig* table = tables.EntryOf(task, part).config;
    if (part.keys.empty() || part.rejected() || table == nullptr) continue;
    error = DecodeKeyBlock(payload, part);
    if (!error.status.ok()) break;
    error = DecodeRows(payload, part, *table);
    if (!error.status.ok()) break;
  }
  if (error.status.ok()) return absl::OkStatus();
  return absl::DataLossError(error.status.message());
}

}  // namespace paramo
