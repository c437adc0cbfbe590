// Pulls that fetch only the rows that changed since an earlier pull
// (docs/formats/wire.md).
#pragma once

#include <optional>

#include "client/core/calls/call.h"
#include "common/mem/rope.h"
#include "common/routing/shard_map.h"
#include "common/wire/reply.h"

namespace paramo::client {

// The LSN at which the caller has all rows of `parcel`. Empty if the next
// attempt must be a plain pull.
std::optional<Lsn> RefreshBase(const Call& call, const Parcel& parcel,
                               const ShardMap& map);

// Records the state of a response whose rows go to the caller's memory.
void NoteVersions(const Call& call, const Parcel& parcel,
                  const wire::SectionReplyHeader& header);

// Copies the rows of a refresh's response to the caller's memory. Returns false
// if the size of the value block disagrees with its bitmap.
bool TakeChangedRows(const Rope& rope, const wire::SectionReplyView& section,
                     const Call& call, const Parcel& parcel);

}  // namespace paramo::client
