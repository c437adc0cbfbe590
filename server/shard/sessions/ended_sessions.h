// How a shard releases the sessions whose leases have ended (rule 2.12 in
// docs/internals/protocol.md). The simulator runs this code too.
#pragma once

#include <algorithm>
#include <vector>

#include "common/base/ids.h"

namespace paramo {

// As v1::EndedSessions.
struct EndedSessions {
  SessionId up_to = kNoSession;
  std::vector<SessionId> except = {};  // ascending

  bool Contains(SessionId session) const {
    return session <= up_to && !std::ranges::binary_search(except, session);
  }
};

// Raises `expired`, the id up to which a shard refuses the sessions that it
// lacks. Calls `reserve` for each session that must remain usable although the
// shard may not have seen it yet.
template <typename Reserve>
void RaiseExpired(const EndedSessions& ended, SessionId& expired,
                  Reserve reserve) {
  for (const SessionId session : ended.except) {
    // A lower one that is missing may have had pushes applied here.
    if (expired < session && session <= ended.up_to) reserve(session);
  }
  expired = std::max(expired, ended.up_to);
}

}  // namespace paramo
