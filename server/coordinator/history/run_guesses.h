// Tells which run a job's report belongs to if the two cannot be compared by
// their run ids. docs/internals/coordinator.md#runs-without-an-id says which
// workers report no id.
#pragma once

namespace paramo {
namespace v1 {
class JobReport;
class Run;
}  // namespace v1

// Whether `job`, which has given the run's last sample, still trains that run.
bool SeemsToGoOn(const v1::Run& run, const v1::JobReport& job);

// Whether another job or listing continues the unfinished `run`.
bool SeemsToResume(const v1::Run& run, const v1::JobReport& job);

// Whether `job`, which has failed without a step, has further workers of the
// start that failed in `run`. `now` is in Unix seconds.
bool SeemsSameFailure(const v1::Run& run, const v1::JobReport& job, double now);

}  // namespace paramo
