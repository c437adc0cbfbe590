// The sessions whose clients have closed lately, as the coordinator has
// reported them to this server (rule 2.14 in docs/internals/protocol.md).
#pragma once

#include <deque>
#include <span>

#include "absl/container/flat_hash_set.h"
#include "common/base/ids.h"
#include "common/base/limits.h"
#include "common/base/mutex.h"

namespace paramo {

// It keeps the newest kSessionsPerShardMax, because a replica that lags or
// replays its log applies a session's pushes after the report. Threads: any.
class ClosedSessions {
 public:
  void Add(std::span<const SessionId> sessions) {
    MutexLock lock(mu_);
    for (const SessionId session : sessions) {
      if (!sessions_.insert(session).second) continue;
      order_.push_back(session);
      if (order_.size() <= kSessionsPerShardMax) continue;
      sessions_.erase(order_.front());
      order_.pop_front();
    }
  }

  bool Contains(SessionId session) const {
    MutexLock lock(mu_);
    return sessions_.contains(session);
  }

 private:
  mutable Mutex mu_;
  absl::flat_hash_set<SessionId> sessions_ ABSL_GUARDED_BY(mu_);
  std::deque<SessionId> order_ ABSL_GUARDED_BY(mu_);  // oldest first
};

}  // namespace paramo
