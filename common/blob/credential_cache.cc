#include "common/blob/credential_cache.h"

#include <algorithm>
#include <utility>

#include "common/base/log.h"

namespace paramo {
namespace {

// Leaves time to outlast a short outage of the issuing service.
constexpr absl::Duration kRefreshMargin = absl::Minutes(5);
constexpr absl::Duration kRefreshRetry = absl::Seconds(10);

}  // namespace

CredentialCache::CredentialCache(Fetch fetch) : fetch_(std::move(fetch)) {}

absl::StatusOr<AwsCredentials> CredentialCache::Get(absl::Time now) {
  {
    MutexLock lock(mu_);
    // Waiters share a failure; otherwise their timeouts would add up.
    while (fetching_ && !IsValid(now)) {
      fetched_.Wait(mu_);
      if (!last_fetch_.ok() && !IsValid(now)) return last_fetch_;
    }
    if (IsValid(now) && (fetching_ || now < refresh_at_)) return *current_;
    fetching_ = true;
  }
  absl::StatusOr<AwsCredentials> fresh = fetch_();
  MutexLock lock(mu_);
  fetching_ = false;
  last_fetch_ = fresh.status();
  fetched_.NotifyAll();
  if (fresh.ok()) {
    current_ = *fresh;
    refresh_at_ =
        fresh->expiry - std::min(kRefreshMargin, (fresh->expiry - now) / 2);
    return fresh;
  }
  if (!IsValid(now)) return fresh;
  LogWarning("keeping the current S3 credentials: %s", last_fetch_.message());
  refresh_at_ = now + kRefreshRetry;
  return *current_;
}

void CredentialCache::Reject(const AwsCredentials& rejected) {
  MutexLock lock(mu_);
  if (current_ == rejected) current_.reset();
}

}  // namespace paramo
