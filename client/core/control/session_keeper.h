// Renews the lease of a client's session, so that it survives any idle time
// (docs/internals/lifetimes.md).
#pragma once

#include "absl/time/time.h"
#include "common/base/ids.h"
#include "common/base/periodic_thread.h"

namespace paramo::client {

class Control;

// Owned by the Core. Its thread starts with the session, and sends nothing
// during the first minute, or eighth of a lease. Threads: one at a time.
class SessionKeeper {
 public:
  explicit SessionKeeper(Control& control) : control_(control) {}

  // Call it at most once.
  void Start(SessionId session, absl::Duration lease);
  // Joins the thread.
  void Stop() { thread_.Stop(); }

 private:
  Control& control_;
  absl::Duration lease_;  // used by the thread
  PeriodicThread thread_;
};

}  // namespace paramo::client
