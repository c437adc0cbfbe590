#include "server/coordinator/request_policy.h"

#include "common/base/log.h"

namespace paramo {

void BindNextSession(const tls::Identity& caller, IdCounter& sessions) {
  if (!caller.authenticated()) return;
  const uint64_t count = (sessions.last() >> tls::kSessionOwnerBits) + 1;
  const SessionId next =
      count << tls::kSessionOwnerBits | caller.ComputeSessionOwner();
  sessions.SkipPast(next - 1);
}

// Stays ahead of an average of 250 sessions per second, and fits the remaining
// 40 bits until the year 2109.
SessionId BoundSessionFloor(absl::Time now) {
  return static_cast<SessionId>(absl::ToUnixMillis(now) / 4)
         << tls::kSessionOwnerBits;
}

void AuditLog::Record(const Call& call, const absl::Status& result) {
  constexpr size_t kRequestBytesMax = 2048;
  constexpr size_t kSnapshotsRemembered = 64;  // more than can be queued
  const std::string line =
      absl::StrFormat("audit: identity=%s method=%s result=%s peer=%s {%s}",
                      call.caller.ToString(), call.method,
                      absl::StatusCodeToString(result.code()), call.peer,
                      call.request.substr(0, kRequestBytesMax));
  if (call.method == "CreateSnapshot") {
    MutexLock lock(mu_);
    if (std::ranges::count(snapshots_, line) > 0) return;
    snapshots_.push_back(line);
    if (snapshots_.size() > kSnapshotsRemembered) snapshots_.pop_front();
  }
  LogLine(LogLevel::kInfo, line);
}

}  // namespace paramo
