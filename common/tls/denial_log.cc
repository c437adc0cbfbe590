#include "common/tls/denial_log.h"

#include "common/base/log.h"

namespace paramo::tls {

DenialLog::DenialLog(MetricsRegistry& metrics)
    : denied_(metrics.AddCounter("paramo_permission_denied_total",
                                 "Requests denied by access control.")) {}

absl::Status DenialLog::Record(const Identity& caller, absl::string_view method,
                               absl::Status result) {
  constexpr int kLinesPerMinute = 600;
  if (!absl::IsPermissionDenied(result) && !absl::IsUnauthenticated(result)) {
    return result;
  }
  denied_.Add();
  {
    MutexLock lock(mu_);
    if (clock_.Now() >= window_end_) {
      window_end_ = clock_.Now() + absl::Minutes(1);
      lines_left_ = kLinesPerMinute;
    }
    if (lines_left_ == 0) return result;
    --lines_left_;
  }
  LogWarning("audit: identity=%s method=%s result=%s (%s)", caller.ToString(),
             Printable(method.substr(method.rfind('/') + 1)),
             absl::StatusCodeToString(result.code()), result.message());
  return result;
}

}  // namespace paramo::tls
