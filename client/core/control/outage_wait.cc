#include "client/core/control/outage_wait.h"

#include <algorithm>

#include "absl/strings/str_format.h"

namespace paramo::client {

void OutageWait::Set(absl::Duration timeout,
                     std::function<bool()> interrupted) {
  MutexLock lock(mu_);
  timeout_ = timeout;
  interrupted_ = std::move(interrupted);
}

bool OutageWait::is_set() const {
  MutexLock lock(mu_);
  return timeout_ > absl::ZeroDuration();
}

bool OutageWait::Continue(absl::Duration waited, const absl::Status& cause) {
  std::function<bool()> interrupted;
  {
    MutexLock lock(mu_);
    if (waited >= timeout_) return false;
    interrupted = interrupted_;
  }
  if (interrupted && interrupted()) return false;
  Log(waited, cause);
  return true;
}

void OutageWait::Log(absl::Duration waited, const absl::Status& cause) {
  absl::Duration timeout;
  {
    MutexLock lock(mu_);
    const absl::Duration now = clock_.Now();
    if (waited >= timeout_ || std::min(waited, now - logged_at_) < kLogEvery) {
      return;
    }
    timeout = timeout_;
    logged_at_ = now;
  }
  log_(absl::StrFormat(
      "waiting for the coordinator, for %.0f of at most %.0f s: %s",
      absl::ToDoubleSeconds(waited), absl::ToDoubleSeconds(timeout),
      cause.message()));
}

}  // namespace paramo::client
