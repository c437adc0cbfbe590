// TableShard: what a pull does.
#include <vector>

#include "common/base/check.h"
#include "server/table/row_finder.h"
#include "server/table/table_shard.h"

namespace paramo {

template <typename OutOf>
void TableShard::GatherRows(absl::Span<const Key> keys, const Codec& codec,
                            OutOf out_of) const {
  std::vector<float> computed;
  RowFinder finder(index_, arena_, keys, layout_.slots_offset());
  for (size_t i = 0; i < keys.size(); ++i) {
    const uint32_t row = finder.Next();
    if (row != kNoRow) {
      codec.encode(ValueOf(arena_.Row(row)), layout_.dim(), 0, out_of(i));
      continue;
    }
    PARAMO_CHECK(!IsCold(keys[i]));
    WriteInitial(keys[i], codec, computed, out_of(i));
  }
}

// The value of a row that was never pushed.
void TableShard::WriteInitial(Key key, const Codec& codec,
                              std::vector<float>& scratch, uint8_t* out) const {
  const uint32_t dim = layout_.dim();
  if (codec.in_place)
    return config_.initializer.Fill(config_.seed, key, out, dim);
  scratch.resize(dim);
  config_.initializer.Fill(config_.seed, key, scratch.data(), dim);
  codec.encode(scratch.data(), dim, 0, out);
}

void TableShard::Gather(absl::Span<const Key> keys, uint8_t* out,
                        const Codec& codec) const {
  const size_t row_bytes = codec.row_bytes(layout_.dim());
  GatherRows(keys, codec, [=](size_t i) { return out + i * row_bytes; });
}

void TableShard::Gather(absl::Span<const Key> keys, uint8_t* const* outs,
                        const Codec& codec) const {
  GatherRows(keys, codec, [=](size_t i) { return outs[i]; });
}

}  // namespace paramo
