// Shortens a list of jobs, so that its size does not grow with the cluster's
// age.
#pragma once

#include <cstdint>

namespace paramo {
namespace v1 {
class ListJobsReply;
}

namespace health {

// The finished jobs that `paramo status` shows.
inline constexpr uint32_t kFinishedJobsShown = 5;

// Removes all but the newest `finished_max` jobs that have finished and have no
// live workers, and adds their count to `finished_omitted`.
void OmitOldJobs(uint32_t finished_max, v1::ListJobsReply& list);

}  // namespace health
}  // namespace paramo
