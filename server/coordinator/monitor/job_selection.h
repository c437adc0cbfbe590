// Chooses the job and the runs that the dashboard shows.
#pragma once

#include <string>
#include <vector>

#include "server/coordinator/history/run_log.h"

namespace paramo {
namespace v1 {
class Overview;
}

// Fills `selected`, `job`, `history`, `runs` and `past_jobs` for the job or
// model `wanted`, which may be empty. `overview.jobs` must have their workers.
void SelectJob(const std::string& wanted, const std::vector<RunPtr>& runs,
               v1::Overview& overview);

}  // namespace paramo
