// The part of a section that belongs to one table. A bundle has several, and
// any other section has one.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "absl/status/status.h"
#include "common/base/ids.h"
#include "common/codec/codec.h"
#include "common/wire/bundle.h"
#include "common/wire/form.h"
#include "server/table/row_pins.h"

namespace paramo {

class TableShard;
struct TableConfig;

// An entry of a section's directory, with its table in the server's view. The
// table is null if it is unknown there.
struct ListedPart {
  wire::BundleEntry entry;
  const TableConfig* table = nullptr;
};

// A table of one shard. A request that needs only the settings does not visit
// the table, which is usually out of the cache; all shards share `config`.
struct TableEntry {
  TableShard* table = nullptr;
  const TableConfig* config = nullptr;
};

// The parts of a section, as the service has read and checked them.
struct SectionDirectory {
  absl::Status status;  // of wire::ForEachPart; after an error there are none
  std::span<const ListedPart> parts;
  size_t keys_offset = 0;  // of the first part, within the message
};

// The rows that a part keeps in memory until its section is done.
struct PinnedRows {
  RowPins pins;
  std::vector<Key> missing;  // were not in memory
  std::vector<Key> cold;     // those of them that must be fetched
};

// Life and threads: those of its SectionTask.
struct TablePart {
  wire::BundleEntry entry;
  TableEntry resolved;        // read it through ShardTables::EntryOf
  wire::ByteRange key_block;  // within the message, as is the next
  wire::ByteRange value_block;
  // [n] each, within those of the task.
  std::span<Key> keys;
  std::span<const float*> rows;  // pushes; as Codec::Floats takes them
  const Codec* codec = &F32();   // of rows, and of what a pull gets
  size_t row_bytes = 0;  // of each of `rows`, or of a pulled row with its state
  double lr_scale = 1;
  // Rows that straddle two pieces of the message, copied to lie in one.
  std::shared_ptr<uint8_t[]> seams;
  std::unique_ptr<PinnedRows> pinned;  // null unless the table evicts rows

  // Pulls.
  size_t out_offset = 0;  // of its rows within the section's
  uint32_t out_dim = 0;   // the width that space was reserved for

  TableId table() const { return entry.table; }
  wire::Form form() const { return wire::Form(entry.codec); }
  bool with_pulled() const {
    return (entry.flags & wire::kFlagWithPulled) != 0;
  }
  bool initial() const { return (entry.flags & wire::kFlagInitial) != 0; }
  // The other parts of its bundle are applied without it.
  bool rejected() const { return entry.code != 0; }
};

}  // namespace paramo
