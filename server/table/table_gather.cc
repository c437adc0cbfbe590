// TableShard: what a pull does.
#include <cstring>
#include <string>

#include "server/table/table_shard.h"

namespace paramo {

template <typename OutOf>
void TableShard::GatherRows(absl::Span<const Key> keys, const Codec& codec,
                            OutOf out_of) const {
  RowFinder finder = rows_.Finder(keys, layout().slots_offset());
  for (size_t i = 0; i < keys.size(); ++i) {
    const uint32_t row = finder.Next();
    if (row == kNoRow) {
      format_.EncodeInitialValue(keys[i], codec, out_of(i));
    } else {
      codec.encode(format_.Value(rows_.Row(row)), config_.dim, 0, out_of(i));
    }
  }
}

void TableShard::Gather(absl::Span<const Key> keys, uint8_t* out,
                        const Codec& codec) const {
  const size_t row_bytes = codec.row_bytes(config_.dim);
  GatherRows(keys, codec, [=](size_t i) { return out + i * row_bytes; });
}

void TableShard::Gather(absl::Span<const Key> keys, uint8_t* const* outs,
                        const Codec& codec) const {
  GatherRows(keys, codec, [=](size_t i) { return outs[i]; });
}

bool TableShard::TryGather(absl::Span<const Key> keys, const Codec& codec,
                           absl::FunctionRef<uint8_t*(size_t)> out_of) {
  RowFinder finder = rows_.Finder(keys, layout().slots_offset());
  for (size_t i = 0; i < keys.size(); ++i) {
    const uint32_t row = finder.Next();
    if (row == kNoRow) {
      if (has_cold()) return false;
      format_.EncodeInitialValue(keys[i], codec, out_of(i));
    } else {
      rows_.CountUse(row);
      codec.encode(format_.Value(rows_.Row(row)), config_.dim, 0, out_of(i));
    }
  }
  return true;
}

}  // namespace paramo
