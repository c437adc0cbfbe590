// What PREFIX.model says about a model's runs and days (docs/formats/model.md).
// Errors of all functions here: those of the cluster.
#pragma once

#include <cstdint>
#include <string>

#include "absl/status/statusor.h"
#include "paramo/cluster.h"
#include "paramo/job.h"
#include "paramo/records.h"
#include "worker/model/evaluation.h"
#include "worker/step/workload.h"

namespace paramo {

inline constexpr char kRunRecord[] = "run";
// The day that may train the model, if a job with `release` has begun one.
inline constexpr char kOpenDayRecord[] = "worker/day";

// Returns the id of the job's run, which is never 0. It derives from the job,
// so that workers which start together agree on it without a further protocol.
uint64_t RunIdOf(Cluster& cluster, const JobReport& job);

struct OpenDay {
  uint64_t day = 0;    // as in RunIdentity; 0 if there is none
  uint64_t start = 0;  // the version that it starts from; 0 on the first day
};
std::string FormatOpenDay(OpenDay day);
OpenDay ParseOpenDay(const std::string& record);

// Names the run in its model. Call it after each join, before the first step.
// Errors: also FAILED_PRECONDITION if the job has `release`, and the model is
//         no longer at the start of this day or within this run
absl::Status StoreRunStart(Cluster& cluster, const JobFile& job, uint64_t id);

// Makes a publish refuse the model until a run starts or finishes. Does nothing
// unless run `id` is the model's, and is unfinished.
absl::Status StoreRunFailure(Cluster& cluster, const JobFile& job, uint64_t id,
                             const std::string& error);

// The values of the records of a finished run.
struct FinishedRun {
  std::string run;
  std::string gate;
  std::string days;  // empty if the record stays as it is

  // `changes` then borrows this object.
  void AddTo(RecordChanges& changes) const;
};

// A version that is published before the next run gets the figures of
// `held_out`, and those that the gate needs, as its metrics.
absl::StatusOr<FinishedRun> DescribeFinishedRun(Cluster& cluster,
                                                const Workload& work,
                                                const Evaluation& held_out);

}  // namespace paramo
