// What a job's report says about its run.
#pragma once

namespace paramo {
namespace v1 {
class JobReport;
class WorkerProgress;
enum Run_State : int;
}  // namespace v1

// The progress of a worker that has named its run, preferably a live one.
const v1::WorkerProgress& FindNaming(const v1::JobReport& job);

// Whether some worker trains the run from its start. A late one cannot tell.
bool BeginsRun(const v1::JobReport& job);

bool HasStepped(const v1::JobReport& job);

// False while the totals lack workers that this coordinator has not heard yet.
bool IsComplete(const v1::JobReport& job);

// Whether paramo-worker has created the job. The report needs its definition.
bool IsOfWorkerProgram(const v1::JobReport& job);

v1::Run_State RunStateOf(const v1::JobReport& job);

}  // namespace paramo
