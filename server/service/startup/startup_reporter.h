// Publishes the progress of a slow start in the log and on the data port.
#pragma once

#include <memory>

#include "common/base/mutex.h"
#include "common/base/periodic_thread.h"
#include "common/transport/server/data_server.h"
#include "server/service/startup/startup_progress.h"

namespace paramo {

// The server's services cannot be created until its stores are open. If that
// takes more than a moment, the reporter listens in their place and fails every
// call with UNAVAILABLE and the progress. It also logs the progress every few
// seconds, for as long as there is any.
//
// Owned by the server. Threads: one caller, and one internal thread.
class StartupReporter {
 public:
  // `listening` gives the addresses, the credentials and the side services to
  // stand in for; their handlers are not used. Nothing listens if it has no
  // address. `progress` outlives the reporter.
  StartupReporter(const StartupProgress& progress,
                  DataServer::Options listening);

  // Returns when the data port is free. Logging continues.
  void StopListening();

 private:
  void Listen() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  const StartupProgress& progress_;

  Mutex mu_;
  DataServer::Options listening_ ABSL_GUARDED_BY(mu_);
  std::unique_ptr<DataServer> listener_ ABSL_GUARDED_BY(mu_);

  PeriodicThread thread_;
};

}  // namespace paramo
