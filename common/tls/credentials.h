// A TLS directory whose files may be replaced while the process runs.
#pragma once

#include <memory>
#include <string>

#include "absl/status/statusor.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "common/tls/credentials_ptr.h"
#include "common/tls/material.h"

namespace paramo::tls {

inline constexpr absl::Duration kReloadPeriod = absl::Seconds(1);

// Keeps the last valid contents of the directory. It has no thread: servers
// call Reload periodically, and clients reload in Current. Threads: any.
class Credentials {
 public:
  // Returns null for an empty `directory`. Waits for a certificate that becomes
  // valid within a minute.
  // Errors: INVALID_ARGUMENT naming the file and its fault
  static absl::StatusOr<CredentialsPtr> Open(const std::string& directory);

  const std::string& directory() const { return directory_; }  // absolute

  // Never null; the same object until the files change.
  // Cost: reads the files if the last reload is two periods old.
  std::shared_ptr<const Material> Current();

  // Logs each change and each new error.
  void Reload();
  bool reload_failing() const;

 private:
  explicit Credentials(std::string directory);
  absl::Status Load();

  const std::string directory_;
  const SteadyClock clock_;
  PemFiles files_;  // of current_; used by the thread that set reloading_

  mutable Mutex mu_;
  std::shared_ptr<const Material> current_ ABSL_GUARDED_BY(mu_);
  absl::Duration loaded_at_ ABSL_GUARDED_BY(mu_);
  absl::Status last_result_ ABSL_GUARDED_BY(mu_);
  bool reloading_ ABSL_GUARDED_BY(mu_) = false;
};

}  // namespace paramo::tls
