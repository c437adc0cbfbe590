// Counts and logs denied requests.
#pragma once

#include "absl/status/status.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "common/metrics/metrics.h"
#include "common/tls/identity.h"

namespace paramo::tls {

// The log is rate-limited so that a client cannot fill the disk; the counter is
// exact. Threads: any.
class DenialLog {
 public:
  explicit DenialLog(MetricsRegistry& metrics);

  // Returns `result`, and records it if it is PERMISSION_DENIED or
  // UNAUTHENTICATED.
  absl::Status Record(const Identity& caller, absl::string_view method,
                      absl::Status result);

 private:
  const SteadyClock clock_;
  Counter& denied_;

  Mutex mu_;
  absl::Duration window_end_ ABSL_GUARDED_BY(mu_);
  int lines_left_ ABSL_GUARDED_BY(mu_) = 0;
};

}  // namespace paramo::tls
