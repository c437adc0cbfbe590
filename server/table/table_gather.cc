// TableShard: what a pull does.
#include <cstring>
#include <string>

#include "server/table/table_shard.h"

namespace paramo {

inline uint32_t TableShard::NextToRead(RowFinder& finder) const {
  const uint32_t row = finder.Next();
  if (row != kNoRow && budgeted()) rows_.CountUse(row, RowUse::kRead);
  return row;
}

inline void TableShard::EncodeValue(Key key, uint32_t row, const Codec& codec,
                                    uint8_t* out) const {
  if (row == kNoRow) return format_.EncodeInitialValue(key, codec, out);
  codec.encode(format_.Value(rows_.Row(row)), config_.dim, 0, out);
}

void TableShard::Gather(absl::Span<const Key> keys, uint8_t* out,
                        const Codec& codec) const {
  RowFinder finder(ToRead(keys));
  Gather(keys, out, codec, finder);
}

void TableShard::Gather(absl::Span<const Key> keys, uint8_t* out,
                        const Codec& codec, RowFinder& finder) const {
  const size_t row_bytes = codec.row_bytes(config_.dim);
  for (const Key key : keys) {
    EncodeValue(key, NextToRead(finder), codec, out);
    out += row_bytes;
  }
}

void TableShard::Gather(absl::Span<const Key> keys, uint8_t* const* outs,
                        const Codec& codec) const {
  RowFinder finder(ToRead(keys));
  for (size_t i = 0; i < keys.size(); ++i) {
    EncodeValue(keys[i], NextToRead(finder), codec, outs[i]);
  }
}

// A deleted row leaves no lasting trace, so any key without a row may be one.
void TableShard::GatherChanged(absl::Span<const Key> keys, Lsn since,
                               uint8_t* out, const Codec& codec,
                               RowFinder& finder,
                               absl::FunctionRef<void(size_t)> written) const {
  const size_t row_bytes = codec.row_bytes(config_.dim);
  for (size_t i = 0; i < keys.size(); ++i) {
    const uint32_t row = finder.Next();
    const Lsn changed =
        row == kNoRow ? newest_deletion_ : rows_.Header(row).lsn;
    if (changed <= since) continue;
    EncodeValue(keys[i], row, codec, out);
    out += row_bytes;
    written(i);
  }
}

}  // namespace paramo
