#include "worker/release/day_lock.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "worker/step/client_status.h"

namespace paramo {
namespace {

constexpr absl::Duration kDayPoll = absl::Milliseconds(100);
// For a worker that is alive, and has only to leave its job.
constexpr absl::Duration kLeavingTime = absl::Seconds(5);

absl::Status DayStoppedError() {
  return absl::CancelledError(
      "stopped by a signal before the day was done; start the worker again");
}

// The lock's job is full, or its last holder is ending or deleting it.
bool IsLockContended(const absl::Status& status) {
  return absl::IsFailedPrecondition(status) || absl::IsNotFound(status) ||
         absl::IsAlreadyExists(status);
}

}  // namespace

absl::StatusOr<std::unique_ptr<DayLock>> DayLock::Take(
    Cluster& cluster, const JobFile& job, const std::atomic<bool>& stop) {
  JobSpec spec;
  spec.name = job.table_prefix + ".release";
  spec.sync = Sync::kAsync;
  spec.lease = job.lease;
  for (bool is_first = true; !stop; is_first = false) {
    const absl::Status created = FromClient(cluster.CreateJob(spec).status());
    if (!IsLockContended(created)) PARAMO_RETURN_IF_ERROR(created);
    Result<std::unique_ptr<Job>> member = Job::Join(cluster, spec.name);
    if (member.ok()) {
      return std::unique_ptr<DayLock>(new DayLock(cluster, *std::move(member)));
    }
    absl::Status refusal = FromClient(member.status());
    // A join also fails while a server is away.
    if (!IsLockContended(refusal) && !absl::IsUnavailable(refusal)) {
      return refusal;
    }
    if (absl::IsUnavailable(refusal)) {
      LogWarning("joining: %s", ToString(refusal));
    } else if (is_first) {
      LogInfo("waiting for the worker that is loading or publishing model %s",
              job.table_prefix);
    }
    absl::SleepFor(kDayPoll);
  }
  return DayStoppedError();
}

DayLock::DayLock(Cluster& cluster, std::unique_ptr<Job> member)
    : cluster_(cluster), member_(std::move(member)) {}

// The coordinator keeps the job if the next holder has joined it.
DayLock::~DayLock() {
  (void)member_->Leave();
  (void)Job::Withdraw(cluster_, member_->spec().name);
}

absl::Status AwaitIdleJob(Cluster& cluster, const std::string& name,
                          const std::atomic<bool>& stop) {
  for (absl::Duration waited; !stop; waited += kDayPoll) {
    const Result<JobReport> report = Job::Find(cluster, name);
    if (report.status().code() == Code::kNotFound) return absl::OkStatus();
    PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
    if (std::ranges::none_of(report->workers, &WorkerReport::live)) {
      return absl::OkStatus();
    }
    if (waited > absl::FromChrono(report->spec.lease) + kLeavingTime) {
      return absl::FailedPreconditionError(absl::StrCat(
          "job ", name,
          " is still training; wait for it to finish, or end it with `paramo "
          "job stop ",
          name, "`. The workers of one day need the same files and job file"));
    }
    absl::SleepFor(kDayPoll);
  }
  return DayStoppedError();
}

}  // namespace paramo
