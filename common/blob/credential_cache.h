// Keeps temporary AWS credentials, and replaces them before they expire.
#pragma once

#include <functional>
#include <optional>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "common/blob/aws_credentials.h"

namespace paramo {

// It has no thread: the caller that finds a refresh due performs it, while
// other callers continue with the old credentials if those are still valid.
// Threads: any.
class CredentialCache {
 public:
  using Fetch = std::function<absl::StatusOr<AwsCredentials>()>;

  explicit CredentialCache(Fetch fetch);

  // Errors: those of `fetch`, and only if no valid credentials are left.
  absl::StatusOr<AwsCredentials> Get(absl::Time now);

  // Makes the next Get fetch, unless `rejected` has been replaced already.
  void Reject(const AwsCredentials& rejected);

 private:
  bool IsValid(absl::Time now) const ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    return current_.has_value() && now < current_->expiry;
  }

  const Fetch fetch_;

  Mutex mu_;
  CondVar fetched_;
  std::optional<AwsCredentials> current_ ABSL_GUARDED_BY(mu_);
  absl::Time refresh_at_ ABSL_GUARDED_BY(mu_);
  bool fetching_ ABSL_GUARDED_BY(mu_) = false;
  absl::Status last_fetch_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
