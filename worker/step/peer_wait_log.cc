#include "worker/step/peer_wait_log.h"

#include <algorithm>
#include <cstdint>
#include <utility>

#include "absl/time/time.h"
#include "common/base/log.h"

namespace paramo {

PeerWaitLog::PeerWaitLog(std::string job, const Clock& clock)
    : job_(std::move(job)), reminder_(clock) {}

void PeerWaitLog::Note(absl::string_view cause,
                       absl::FunctionRef<Result<JobReport>()> describe) {
  if (!reminder_.TakeDue()) return;
  const Result<JobReport> report = describe();
  const int64_t seconds = absl::ToInt64Seconds(reminder_.waited());
  if (!report.ok() || report->phase != JobPhase::kWaiting) {
    LogInfo("job %s has waited %d s: %s", job_, seconds, cause);
    return;
  }
  const int64_t workers = report->spec.workers;
  const int64_t missing =
      workers - std::ranges::count_if(report->workers, &WorkerReport::live);
  LogWarning(
      "job %s has waited %d s for %d of %d workers to join; the job file has "
      "`workers: %d`, so start %d more",
      job_, seconds, missing, workers, workers, missing);
}

}  // namespace paramo
