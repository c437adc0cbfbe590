// Tells the coordinator that a restarted server makes progress in loading its
// store, so that the server's shards keep waiting for it.
#pragma once

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/base/periodic_thread.h"
#include "common/tls/credentials_ptr.h"
#include "common/transport/client/control_channel.h"
#include "server/service/startup/startup_progress.h"

namespace paramo {

// A server registers only once it has read its store. Until then, this class
// sends a heartbeat with a LoadingReport whenever the load has advanced. A
// server that hangs therefore sends nothing.
//
// Owned by the server. Threads: one internal thread, which the destructor waits
// for. That takes at most one call's deadline.
class LoadingReporter {
 public:
  // `progress` outlives the reporter.
  LoadingReporter(const StartupProgress& progress,
                  std::vector<std::string> coordinators,
                  tls::CredentialsPtr tls);

 private:
  absl::Duration ReportIfAdvanced();
  absl::Status Send(const StartupProgress::Owner& owner);

  const StartupProgress& progress_;
  const std::vector<std::string> coordinators_;
  const tls::CredentialsPtr tls_;
  const uint64_t process_;

  size_t coordinator_ = 0;
  std::optional<ControlChannel>
      channel_;  // to that one; a short start has none
  uint64_t reported_steps_ = 0;

  PeriodicThread thread_;
};

}  // namespace paramo
