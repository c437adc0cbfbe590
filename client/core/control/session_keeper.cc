#include "client/core/control/session_keeper.h"

#include <algorithm>

#include "client/core/control/control.h"
#include "paramo/v1/control.pb.h"

namespace paramo::client {
namespace {

// Closing the client waits for a renewal that is in progress.
constexpr absl::Duration kRenewalTimeout = absl::Seconds(1);

// The upper bound lets a client learn in time of a lease that an operator has
// shortened to a few minutes.
absl::Duration RenewalPeriod(absl::Duration lease) {
  return std::clamp(lease / 8, absl::Milliseconds(50), absl::Minutes(1));
}

}  // namespace

void SessionKeeper::Start(SessionId session, absl::Duration lease) {
  lease_ = lease;
  const auto renew = [this, session] {
    // After a failure, there are several more turns within the lease.
    const auto reply =
        control_.RenewSession(session, kRenewalTimeout + control_.slack());
    if (reply.ok()) lease_ = absl::Milliseconds((*reply)->lease_ms());
    return RenewalPeriod(lease_);
  };
  thread_.Start("session-lease", renew, RenewalPeriod(lease));
}

}  // namespace paramo::client
