#include "server/coordinator/history/job_facts.h"

#include <algorithm>

#include "paramo/v1/control.pb.h"
#include "server/coordinator/jobs/definition.h"

namespace paramo {

const v1::WorkerProgress& FindNaming(const v1::JobReport& job) {
  const v1::WorkerProgress* found = &v1::WorkerProgress::default_instance();
  for (const v1::WorkerReport& worker : job.workers()) {
    const v1::WorkerProgress& progress = worker.progress();
    if (progress.model().empty() && progress.run_label().empty()) continue;
    if (worker.live()) return progress;
    found = &progress;
  }
  return *found;
}

bool BeginsRun(const v1::JobReport& job) {
  return std::ranges::any_of(job.workers(), [](const v1::WorkerReport& worker) {
    return worker.progress().begins_run();
  });
}

bool HasStepped(const v1::JobReport& job) {
  return std::ranges::any_of(job.workers(), [](const v1::WorkerReport& worker) {
    return worker.progress().step_ms_p50() > 0 ||
           worker.progress().examples() > 0 || worker.progress().loss() != 0;
  });
}

bool IsComplete(const v1::JobReport& job) {
  return std::ranges::none_of(job.workers(), &v1::WorkerReport::unconfirmed);
}

bool IsOfWorkerProgram(const v1::JobReport& job) {
  return !SplitDefinition(job.spec().definition()).fingerprint.empty();
}

// A job is also done if a worker fails after the last batch, as in the final
// evaluation.
v1::Run::State RunStateOf(const v1::JobReport& job) {
  if (std::ranges::any_of(job.workers(), &v1::WorkerReport::live)) {
    return v1::Run::RUNNING;
  }
  if (job.state().phase() == v1::JOB_PHASE_STOPPED) return v1::Run::STOPPED;
  if (!job.error().empty()) return v1::Run::FAILED;
  // Such workers end their run as a listing, after their job.
  const bool goes_on = FindNaming(job).reports_end() && !job.is_listing();
  const bool is_done = job.state().phase() == v1::JOB_PHASE_DONE && !goes_on;
  return is_done ? v1::Run::FINISHED : v1::Run::INTERRUPTED;
}

}  // namespace paramo
