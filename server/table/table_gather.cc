// TableShard: what a pull does.
#include <cstring>
#include <string>

#include "server/table/table_shard.h"

namespace paramo {

inline void TableShard::EncodeValue(Key key, uint32_t row, const Codec& codec,
                                    uint8_t* out) const {
  if (row == kNoRow) return format_.EncodeInitialValue(key, codec, out);
  codec.encode(format_.Value(rows_.Row(row)), layout().dim(), 0, out);
}

void TableShard::Gather(absl::Span<const Key> keys, uint8_t* out,
                        const Codec& codec) const {
  RowFinder finder(ToRead(keys));
  Gather(keys, out, codec, finder);
}

void TableShard::Gather(absl::Span<const Key> keys, uint8_t* out,
                        const Codec& codec, RowFinder& finder) const {
  const size_t row_bytes = codec.row_bytes(config_->dim);
  const bool counts_uses = budgeted();
  for (const Key key : keys) {
    const uint32_t row = finder.Next();
    if (counts_uses && row != kNoRow) rows_.CountUse(row, RowUse::kRead);
    EncodeValue(key, row, codec, out);
    out += row_bytes;
  }
}

void TableShard::Gather(absl::Span<const Key> keys, uint8_t* const* outs,
                        const Codec& codec) const {
  RowFinder finder(ToRead(keys));
  for (size_t i = 0; i < keys.size(); ++i) {
    Gather(keys.subspan(i, 1), outs[i], codec, finder);
  }
}

// A deleted row leaves no lasting trace, so any key without a row may be one.
void TableShard::GatherChanged(absl::Span<const Key> keys, Lsn since,
                               uint8_t* out, const Codec& codec,
                               RowFinder& finder,
                               absl::FunctionRef<void(size_t)> written) const {
  const size_t row_bytes = codec.row_bytes(config_->dim);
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
