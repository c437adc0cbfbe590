#include "client/core/delivery/returned_pulls.h"

#include <algorithm>

#include "common/wire/returned.h"

namespace paramo::client {
namespace {

bool HasSameRows(const Call& call, const Slice& pushed, const Slice& pulled) {
  if (pushed.part == Slice::kNoPart) return false;
  const Part& push = call.parts[pushed.part];
  const Part& pull = call.parts[pulled.part];
  return pull.codec == &F32() && pull.form.plain() &&
         push.handle->info.id == pull.handle->info.id &&
         &push.split() == &pull.split() &&
         push.keys.data() == pull.keys.data() && pushed.begin == pulled.begin &&
         pushed.end == pulled.end;
}

// The flags with which section `index - 1` replaces pull `index`, or 0.
uint32_t FlagsFor(const Outgoing& out, size_t index) {
  if (index == 0) return 0;
  const Call& call = *out.call;
  const Outgoing::Section& push = out.sections[index - 1];
  const Outgoing::Section& pull = out.sections[index];
  if (call.parcels[push.parcel].is_pull ||
      push.header.shard != pull.header.shard ||
      wire::ReturnedClock(push.header) != pull.header.clock) {
    return 0;
  }
  const auto pushed = call.SlicesOf(call.parcels[push.parcel]);
  const auto pulled = call.SlicesOf(call.parcels[pull.parcel]);
  const auto found =
      std::search(pushed.begin(), pushed.end(), pulled.begin(), pulled.end(),
                  [&](const Slice& one, const Slice& other) {
                    return HasSameRows(call, one, other);
                  });
  if (found == pushed.end()) return 0;
  return wire::ReturnedFlags(found - pushed.begin(), pulled.size());
}

}  // namespace

void ReturnPullsWithPushes(Outgoing& out) {
  absl::InlinedVector<std::pair<size_t, uint32_t>, kShardsDefault> marks;
  for (size_t i = 0; i < out.sections.size(); ++i) {
    if (!out.call->parcels[out.sections[i].parcel].is_pull) continue;
    const uint32_t flags = FlagsFor(out, i);
    if (flags == 0) return;
    marks.emplace_back(i - 1, flags);
  }
  for (const auto& [i, flags] : marks) out.sections[i].header.flags |= flags;
  out.pulls_returned = !marks.empty();
}

}  // namespace paramo::client
