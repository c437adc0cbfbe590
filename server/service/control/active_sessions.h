// The sessions that have pushed to this server lately. Heartbeats name them to
// renew their leases, because clients before release 0.6.0 do not.
#pragma once

#include <algorithm>
#include <utility>
#include <vector>

#include "absl/container/flat_hash_set.h"
#include "absl/time/time.h"
#include "common/base/ids.h"
#include "common/base/mutex.h"

namespace paramo {

// A session is added repeatedly while it is active, so a heartbeat may be lost.
// Threads: any.
class ActiveSessions {
 public:
  void Add(const std::vector<SessionId>& sessions) {
    if (sessions.empty()) return;
    MutexLock lock(mu_);
    sessions_.insert(sessions.begin(), sessions.end());
  }

  // Returns the sessions added since the last report, if one is due.
  std::vector<SessionId> TakeIfDue(absl::Duration now, absl::Duration lease) {
    MutexLock lock(mu_);
    if (now - taken_at_ < std::min(absl::Minutes(1), lease / 16)) return {};
    taken_at_ = now;
    const auto taken = std::exchange(sessions_, {});
    return {taken.begin(), taken.end()};
  }

 private:
  Mutex mu_;
  absl::flat_hash_set<SessionId> sessions_ ABSL_GUARDED_BY(mu_);
  absl::Duration taken_at_ ABSL_GUARDED_BY(mu_) = -absl::InfiniteDuration();
};

}  // namespace paramo
