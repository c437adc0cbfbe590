#include "client/core/calls/refresh.h"

#include <algorithm>
#include <bit>
#include <limits>
#include <utility>

#include "absl/container/inlined_vector.h"
#include "client/core/calls/rope_reader.h"
#include "client/core/calls/shard_versions.h"

namespace paramo::client {
namespace {

// Consecutive parts usually share their versions, which are visited once.
template <typename Visit>
void ForEachVersions(const Call& call, const Parcel& parcel, Visit visit) {
  const ShardVersions* last = nullptr;
  for (const Slice& slice : call.SlicesOf(parcel)) {
    ShardVersions* versions = call.parts[slice.part].versions.get();
    if (versions != std::exchange(last, versions) && versions != nullptr) {
      visit(*versions);
    }
  }
}

}  // namespace

std::optional<Lsn> RefreshBase(const Call& call, const Parcel& parcel,
                               const ShardMap& map) {
  if (!parcel.is_pull || !call.parts[parcel.part].refreshes) return {};
  const ShardLocation& shard = map.shard(parcel.shard);
  std::optional<Lsn> base = std::numeric_limits<Lsn>::max();
  ForEachVersions(call, parcel, [&](ShardVersions& versions) {
    // An empty optional is less than any LSN.
    base = std::min(
        base, versions.OldestIn(parcel.shard, shard.history, shard.epoch));
  });
  return base;
}

void NoteVersions(const Call& call, const Parcel& parcel,
                  const wire::SectionReplyHeader& header) {
  ForEachVersions(call, parcel, [&](ShardVersions& versions) {
    versions.Note(parcel.shard, header.history, header.epoch, header.lsn);
  });
}

bool TakeChangedRows(const Rope& rope, const wire::SectionReplyView& section,
                     const Call& call, const Parcel& parcel) {
  const std::span<const Slice> slices = call.SlicesOf(parcel);
  size_t keys = 0;
  for (const Slice& slice : slices) keys += slice.end - slice.begin;
  absl::InlinedVector<uint64_t, 64> bitmap((keys + 63) / 64);
  size_t bytes = bitmap.size() * sizeof(uint64_t);
  if (section.values.size < bytes) return false;
  RopeReader reader(rope, section.values.offset);
  reader.Read(bytes, bytes, bitmap.data());
  const Slice* slice = slices.data();
  size_t first = 0;  // the bit of the slice's first key
  for (size_t word = 0; word < bitmap.size(); ++word) {
    for (uint64_t bits = bitmap[word]; bits != 0; bits &= bits - 1) {
      const size_t bit = word * 64 + std::countr_zero(bits);
      if (bit >= keys) return false;
      for (; bit - first >= slice->end - slice->begin; ++slice) {
        first += slice->end - slice->begin;
      }
      const Part& part = call.parts[slice->part];
      const size_t row_bytes = part.codec->row_bytes(part.dim());
      bytes += row_bytes;
      if (section.values.size < bytes) return false;
      const uint8_t* row = reader.Take(row_bytes);
      for (const size_t position :
           part.split().Positions(slice->begin + (bit - first))) {
        part.codec->decode(row, part.dim(), &part.rows[position * part.dim()]);
      }
    }
  }
  return section.values.size == bytes;
}

}  // namespace paramo::client
