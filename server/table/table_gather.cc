// TableShard: what a pull does.
#include <cstring>
#include <string>

#include "server/table/table_shard.h"

namespace paramo {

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
    EncodeValue(key, finder.Next(), codec, out);
    out += row_bytes;
  }
}

void TableShard::Gather(absl::Span<const Key> keys, uint8_t* const* outs,
                        const Codec& codec) const {
  RowFinder finder(ToRead(keys));
  for (size_t i = 0; i < keys.size(); ++i) {
    EncodeValue(keys[i], finder.Next(), codec, outs[i]);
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

bool TableShard::TryGather(absl::Span<const Key> keys, const Codec& codec,
                           absl::FunctionRef<uint8_t*(size_t)> out_of) {
  RowFinder finder(ToRead(keys));
  for (size_t i = 0; i < keys.size(); ++i) {
    const uint32_t row = finder.Next();
    if (row == kNoRow && has_cold()) return false;
    if (row != kNoRow) rows_.CountUse(row);
    EncodeValue(keys[i], row, codec, out_of(i));
  }
  return true;
}

}  // namespace paramo
