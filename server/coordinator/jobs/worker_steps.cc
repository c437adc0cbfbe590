#include "server/coordinator/jobs/worker_steps.h"

#include "paramo/v1/control.pb.h"

namespace paramo {

uint64_t CountSteps(const v1::WorkerProgress& progress) {
  return progress.steps() > 0 ? progress.steps() : progress.clock();
}

}  // namespace paramo
