#include "server/coordinator/history/run_guesses.h"

#include <cmath>
#include <string>

#include "paramo/v1/control.pb.h"
#include "server/coordinator/history/job_facts.h"

namespace paramo {
namespace {

// The workers of one start fail within this time of each other.
constexpr double kSameFailureSeconds = 60;

}  // namespace

bool SeemsToGoOn(const v1::Run& run, const v1::JobReport& job) {
  const std::string& label = FindNaming(job).run_label();
  return label.empty() || label == run.label();
}

// The label of paramo-worker is only a file name, which can be the same on each
// day. Other labels can be reused for another model, or after an undo.
bool SeemsToResume(const v1::Run& run, const v1::JobReport& job) {
  if (run.state() == v1::Run::FINISHED) return false;
  if (IsOfWorkerProgram(job)) {
    return job.first_job() == run.source().first_job();
  }
  const v1::WorkerProgress& naming = FindNaming(job);
  return !BeginsRun(job) && !run.label().empty() &&
         run.label() == naming.run_label() &&
         (run.model().empty() || run.model() == naming.model());
}

bool SeemsSameFailure(const v1::Run& run, const v1::JobReport& job,
                      double now) {
  return run.state() == v1::Run::FAILED &&
         std::abs(now - run.ended()) < kSameFailureSeconds &&
         run.label() == FindNaming(job).run_label() &&
         (run.source().job() == 0 || run.error() == job.error());
}

}  // namespace paramo
