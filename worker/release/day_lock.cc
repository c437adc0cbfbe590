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

JobSpec MakeLockSpec(const JobFile& job, const char* suffix) {
  JobSpec spec;
  spec.name = job.table_prefix + suffix;
  spec.sync = Sync::kAsync;
  spec.lease = job.lease;
  return spec;
}

bool HasLiveMembers(const JobReport& report) {
  return std::ranges::any_of(report.workers, &WorkerReport::live);
}

bool HasOutlastedLease(const JobReport& report, absl::Duration waited) {
  return waited > absl::FromChrono(report.spec.lease) + kLeavingTime;
}

}  // namespace

absl::StatusOr<std::unique_ptr<DayLock>> DayLock::Take(
    Cluster& cluster, const JobFile& job, const std::atomic<bool>& stop) {
  const JobSpec spec = MakeLockSpec(job, ".release");
  for (bool is_first = true; !stop; is_first = false) {
    auto lock = TryTake(cluster, spec);
    if (!lock.ok() || *lock != nullptr) return lock;
    if (is_first) {
      LogInfo("waiting for the worker that is loading or publishing model %s",
              job.table_prefix);
    }
    absl::SleepFor(kDayPoll);
  }
  return DayStoppedError();
}

absl::StatusOr<std::unique_ptr<DayLock>> DayLock::TakeTurn(
    Cluster& cluster, const JobFile& job, const std::string& identity,
    const std::atomic<bool>& stop) {
  JobSpec spec = MakeLockSpec(job, ".day");
  spec.workers = static_cast<uint32_t>(job.workers);
  spec.definition = identity;
  absl::Duration waited;
  while (!stop) {
    auto lock = TryTake(cluster, spec);
    if (!lock.ok() || *lock != nullptr) return lock;
    // A holder that has just created the job gets this time to join it.
    absl::SleepFor(kDayPoll);
    const Result<JobReport> report = Job::Find(cluster, spec.name);
    if (report.status().code() == Code::kNotFound) continue;
    PARAMO_RETURN_IF_ERROR(FromClient(report.status()));
    if (!HasLiveMembers(*report)) {
      (void)Job::Withdraw(cluster, spec.name);  // refused if one has joined
      continue;
    }
    const std::string running = absl::StrCat(
        Printable(report->spec.definition), " of model ", job.table_prefix,
        " is running",
        report->spec.definition == identity ? " with all its workers" : "");
    if (waited == absl::ZeroDuration()) LogInfo("waiting, because %s", running);
    waited += kDayPoll;
    if (HasOutlastedLease(*report, waited)) {
      return absl::FailedPreconditionError(absl::StrCat(
          running,
          "; repeat this command after that day. The workers of one day need "
          "the same files and job file"));
    }
  }
  return DayStoppedError();
}

absl::StatusOr<std::unique_ptr<DayLock>> DayLock::TryTake(Cluster& cluster,
                                                          const JobSpec& spec) {
  const absl::Status created = FromClient(cluster.CreateJob(spec).status());
  if (!IsLockContended(created)) PARAMO_RETURN_IF_ERROR(created);
  // The creation also fails if only the leases differ.
  const Result<JobReport> report = Job::Find(cluster, spec.name);
  if (report.ok() && report->spec.definition != spec.definition) return nullptr;
  Result<std::unique_ptr<Job>> member = Job::Join(cluster, spec.name);
  if (member.ok()) {
    std::unique_ptr<DayLock> lock(new DayLock(cluster, *std::move(member)));
    // Another day may have replaced the job meanwhile.
    if (lock->member_->spec().definition != spec.definition) return nullptr;
    return lock;
  }
  absl::Status refusal = FromClient(member.status());
  // A join also fails while a server is away.
  if (absl::IsUnavailable(refusal)) {
    LogWarning("joining: %s", ToString(refusal));
  } else if (!IsLockContended(refusal)) {
    return refusal;
  }
  return nullptr;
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
    if (!HasLiveMembers(*report)) return absl::OkStatus();
    if (HasOutlastedLease(*report, waited)) {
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
