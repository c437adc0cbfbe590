// Gives the cluster the model that a day starts from.
#pragma once

#include <atomic>

#include "absl/status/status.h"
#include "paramo/cluster.h"
#include "paramo/snapshot.h"
#include "worker/job/job_file.h"
#include "worker/release/day_plan.h"

namespace paramo {

// Replaces the model with the alias's version, unless it is that version
// already. A first day or a new generation starts without a model. The last
// change opens the day, so an interrupted call is simply repeated. The caller
// holds the DayLock, and has fetched `facts` since. `go_on` is as for
// ResumeModel. Errors: FAILED_PRECONDITION  the model has live workers; or the
// alias does
//                              not exist, but a model or versions do
//         those of AwaitIdleJob, ResumeModel and DeleteModel
absl::Status BeginDay(Cluster& cluster, const JobFile& job,
                      const DayFacts& facts, const ProgressCallback& go_on,
                      const std::atomic<bool>& stop);

}  // namespace paramo
