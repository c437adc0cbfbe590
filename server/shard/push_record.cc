#include "server/shard/push_record.h"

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
Rope CopyPart(const SectionTask& task) {
  const size_t row_bytes = task.row_bytes;
  std::string bytes;
  bytes.reserve(task.keys.size() * (sizeof(Key) + row_bytes));
  bytes.append(reinterpret_cast<const char*>(task.keys.data()),
               task.keys.size() * sizeof(Key));
  bytes.append(reinterpret_cast<const char*>(&task.lr_scale),
               task.form().prefix_bytes());
  for (const float* row : task.rows) {
    if (row_bytes == 0) break;  // a delete has no rows
    bytes.append(reinterpret_cast<const char*>(row), row_bytes);
  }
  return Rope::FromString(std::move(bytes));
}

}  // namespace

Rope EncodePush(const SectionTask& task) {
  if (!task.decoded) {
    return wire::EncodeSection(task.header(), task.data->rope,
                               task.section.keys, task.section.values,
                               *task.frame, task.data);
  }
  struct Copy {
    Rope rope;
    wire::SectionFrame frame;
  };
  auto copy = std::make_shared<Copy>();
  copy->rope = CopyPart(task);
  const size_t key_bytes = task.keys.size() * sizeof(Key);
  return wire::EncodeSection(task.header(), copy->rope, {0, key_bytes},
                             {key_bytes, copy->rope.size() - key_bytes},
                             copy->frame, copy);
}

Rope EncodeDelete(ShardId shard, TableId table, absl::Span<Key> keys) {
  SectionTask task(nullptr);
  task.section.header.shard = shard;
  task.section.header.table = table;
  task.section.header.codec = wire::Form::kDelete;
  task.keys = keys;
  task.decoded = true;
  return EncodePush(task);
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
  const TableShard* table = tables.Find(task.header().table);
  if (n == 0 || table == nullptr) return absl::OkStatus();
  task.data->keys.resize(n);
  task.data->rows.resize(n);
  task.keys = absl::MakeSpan(task.data->keys);
  task.rows = absl::MakeSpan(task.data->rows);
  DecodeError error = DecodeKeyBlock(task);
  if (error.status.ok()) {
    error = DecodeRows(task, table->config().dim, table->config().SlotFloats());
  }
  if (error.status.ok()) return absl::OkStatus();
  return absl::DataLossError(error.status.message());
}

}  // namespace paramo
