// Without TLS, a process listens beyond this machine only if a flag allows it,
// and then logs a warning every minute.
#pragma once

#include <string>
#include <vector>

#include "absl/status/status.h"
#include "common/base/periodic_thread.h"

namespace paramo {

// Returns FAILED_PRECONDITION if `listen` (host:port) can be reached from other
// machines and `insecure_listen` is not set.
absl::Status CheckListen(const std::string& listen, bool insecure_listen);

// Warns once a minute while any of the addresses is not a loopback one. Life:
// made by main; the destructor joins the thread.
class InsecureWarning {
 public:
  explicit InsecureWarning(const std::vector<std::string>& listen);

 private:
  PeriodicThread thread_;
};

}  // namespace paramo
