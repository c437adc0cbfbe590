#include "common/health/old_jobs.h"

#include <algorithm>

#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"

namespace paramo::health {

void OmitOldJobs(uint32_t finished_max, v1::ListJobsReply& list) {
  uint32_t finished = 0;
  for (int i = list.jobs_size() - 1; i >= 0; --i) {
    const v1::JobReport& job = list.jobs(i);
    if (job.state().phase() >= v1::JOB_PHASE_DONE &&
        std::ranges::none_of(job.workers(), &v1::WorkerReport::live) &&
        ++finished > finished_max) {
      list.mutable_jobs()->DeleteSubrange(i, 1);
      list.set_finished_omitted(list.finished_omitted() + 1);
    }
  }
}

}  // namespace paramo::health
