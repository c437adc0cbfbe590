// Decides whether a starting local cluster is ready, or needs an operator.
#pragma once

#include <cstdint>
#include <string>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "client/core/control/control.h"
#include "common/clock/clock.h"
#include "common/tls/credentials_ptr.h"

namespace paramo::cli {

// Made once all processes have started. Threads: one.
class StartWatch {
 public:
  // `clock` outlives it.
  StartWatch(const std::string& coordinator, const tls::CredentialsPtr& tls,
             uint32_t servers, const Clock& clock);

  // Returns OK once all servers are up and every shard is served, and then logs
  // any recorded data loss.
  // Errors: UNAVAILABLE          not yet
  //         FAILED_PRECONDITION  a shard waits for an operator, with the remedy
  absl::Status Check();

 private:
  client::Control control_;
  const uint32_t servers_;
  const Clock& clock_;
  absl::Duration stuck_since_ = absl::InfiniteDuration();
};

}  // namespace paramo::cli
