#include "server/serving/dispatch/exchange.h"

#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"

namespace paramo::serving {
namespace {

constexpr absl::string_view kStillLoading = " is still loading";

}  // namespace

void CallState::Conclude(absl::Status status, SideCall::Bytes reply) {
  const bool is_late = life.IsLate();
  metrics.RecordRequest(life.Elapsed(), status);
  if (!scope.is_forwarded) {
    // A caller that sets fail_fast repeats the request itself.
    const bool will_repeat = !scope.forwarding.repeats &&
                             absl::IsUnavailable(status) &&
                             absl::EndsWith(status.message(), kStillLoading);
    metrics.RecordResponse(is_late       ? Outcome::kLate
                           : will_repeat ? Outcome::kLoading
                                         : OutcomeOf(status));
  }
  if (!status.ok() && is_late) {
    status = absl::DeadlineExceededError("the deadline has passed");
  } else if (absl::IsDeadlineExceeded(status)) {
    // Another shard was silent, but the caller's deadline has not passed.
    status = absl::UnavailableError(status.message());
  }
  scope.charge = {};
  call->Finish(status, std::move(reply));
}

absl::Status CallerGone() {
  return absl::CancelledError("the caller has gone");
}

absl::Status StillLoading(uint64_t version) {
  return absl::UnavailableError(
      absl::StrCat("version ", version, kStillLoading));
}

}  // namespace paramo::serving
