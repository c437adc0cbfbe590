#include "client/core/delivery/returned_pulls.h"

#include <algorithm>

#include "common/wire/returned.h"

namespace paramo::client {
namespace {

bool HasSameRows(const Call& call, const Slice& pushed, const Slice& pulled) {
  if (pushed.part == Slice::kNoPart) return false;
  const Part& push = call.parts[pushed.part];
  const Part& pull = call.parts[pulled.part];
  return pull.codec == &F32() && pull.form.plain() && !pull.refreshes &&
         push.handle->info.id == pull.handle->info.id &&
         &push.split() == &pull.split() &&
         push.keys.data() == pull.keys.data() && pushed.begin == pulled.begin &&
         pushed.end == pulled.end;
}

// The flags with which section `index - 1` replaces pull `index`, or 0.
uint32_t FlagsFor(const Outgoing& out, size_t index) {
  const Call& call = *out.call;
  const Outgoing::Section& push = out.sections[index - 1];
  const Outgoing::Section& pull = out.sections[index];
  if (call.parcels[push.parcel].is_pull || !call.parcels[pull.parcel].is_pull ||
      push.parcel + 1 != pull.parcel ||
      push.header.shard != pull.header.shard ||
      wire::ReturnedClock(push.header) != pull.header.clock) {
    return 0;
  }
  const Parcel& parcel = call.parcels[push.parcel];
  const auto pushed = call.SlicesOf(parcel);
  const auto pulled = call.SlicesOf(call.parcels[pull.parcel]);
  const auto same = [&](const Slice& one, const Slice& other) {
    return HasSameRows(call, one, other);
  };
  // The parts that are only returned follow the last one that is pushed.
  const size_t shared = pulled.size() - parcel.returned_only;
  if (shared > pushed.size()) return 0;
  const auto from =
      parcel.returned_only > 0 ? pushed.last(shared).begin() : pushed.begin();
  const auto wanted = pulled.first(shared);
  const auto found =
      std::search(from, pushed.end(), wanted.begin(), wanted.end(), same);
  if (shared > 0 && found == pushed.end()) return 0;
  return wire::ReturnedFlags(found - pushed.begin(), pulled.size());
}

}  // namespace

void ReturnPullsWithPushes(Outgoing& out) {
  bool any = false;
  for (size_t i = 1; i < out.sections.size(); ++i) {
    if (const uint32_t flags = FlagsFor(out, i)) {
      out.sections[i - 1].header.flags |= flags;
      any = out.sections[i].returned = true;
    }
  }
  if (!any) return;
  std::stable_partition(
      out.sections.begin(), out.sections.end(),
      [](const Outgoing::Section& section) { return !section.returned; });
}

}  // namespace paramo::client
