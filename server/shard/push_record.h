// A push as a log record carries it: the section that the client encoded.
#pragma once

#include "absl/status/status.h"
#include "common/mem/rope.h"
#include "server/shard/section_task.h"
#include "server/shard/shard_tables.h"

namespace paramo {

// The canonical section of a validated push, sharing the bytes that the client
// sent. A part of a section that the server split is copied together, and so is
// a bundle with rejected parts.
Rope EncodePush(const SectionTask& task);

// A push without a session that deletes `keys`.
Rope EncodeDelete(ShardId shard, TableId table, absl::Span<Key> keys);

// Whether every part of a push's section is a delete.
bool OnlyDeletes(const Rope& rope, const wire::SectionView& section);

// Bytes at the end of a push's payload that hold its keys and rows: what the
// log of a table that only memory must keep is spared.
size_t RowBytesOf(const Rope& payload);

// Makes `task` ready to be applied, as it was on the server that appended it:
// data, section and parts. A part that was rejected, or whose table is not
// there (any more), is listed but not decoded. task.reply names the former. A
// bundle whose payload was not logged has no parts.
// Errors: DATA_LOSS  the payload is not one that EncodePush made
absl::Status DecodePush(const Rope& payload, const ShardTables& tables,
                        SectionTask& task);

}  // namespace paramo
