#include "server/coordinator/snapshots/snapshot_driver.h"

#include <future>
#include <string>

#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "paramo/v1/monitor.pb.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

constexpr size_t kQueuedMax = 16;
constexpr size_t kFinishedMax = 64;  // results that clients can still poll
constexpr absl::Duration kScheduleCheckPeriod = absl::Milliseconds(200);

absl::Status ValidateRequest(const v1::CreateSnapshotRequest& request) {
  if (request.request_id() == 0) {
    return absl::InvalidArgumentError("request_id must not be 0");
  }
  PARAMO_RETURN_IF_ERROR(CheckSnapshotName(request.name()));
  PARAMO_RETURN_IF_ERROR(ValidateRange("the number of tables",
                                       request.tables_size(), 0, kTablesMax));
  for (const std::string& table : request.tables()) {
    PARAMO_RETURN_IF_ERROR(ValidateName("table name", table));
  }
  return ValidateStoreUrl(request.url());
}

v1::CreateSnapshotRequest RequestOf(const v1::SnapshotSchedule& schedule) {
  v1::CreateSnapshotRequest request;
  request.set_request_id(MakeRandomId());
  request.set_name(schedule.name() + absl::FormatTime("-%Y%m%d-%H%M%S",
                                                      absl::Now(),
                                                      absl::UTCTimeZone()));
  request.set_url(schedule.url());
  *request.mutable_tables() = schedule.tables();
  return request;
}

absl::Status Retain(const v1::SnapshotSchedule& schedule, uint64_t cluster_id) {
  PARAMO_ASSIGN_OR_RETURN(const auto store, OpenBlobStore(schedule.url()));
  return SnapshotRepository(*store).Retain(cluster_id, schedule.name(),
                                           schedule.keep(), absl::Now());
}

Counter& SnapshotCounter(MetricsRegistry& metrics, const char* result) {
  return metrics.AddCounter("paramo_coordinator_snapshots_total",
                            "Snapshots that have ended, by result.",
                            {{"result", result}});
}

}  // namespace

struct SnapshotDriver::Task {
  explicit Task(const v1::CreateSnapshotRequest& request)
      : request(request), cancelled(request.cancel()) {}

  const v1::CreateSnapshotRequest request;
  // Guarded by mu_.
  bool cancelled;
  v1::SnapshotProgress progress;
};

SnapshotDriver::SnapshotDriver(const Leadership& leadership, const Clock& clock,
                               MetricsRegistry& metrics,
                               tls::CredentialsPtr tls,
                               StoreLocations locations)
    : leadership_(leadership),
      clock_(clock),
      tls_(std::move(tls)),
      locations_(std::move(locations)),
      committed_(SnapshotCounter(metrics, "committed")),
      failed_(SnapshotCounter(metrics, "failed")),
      thread_([this] { Run(); }) {}

SnapshotDriver::~SnapshotDriver() {
  {
    MutexLock lock(mu_);
    stopping_ = true;
    changed_.NotifyAll();
  }
  thread_.join();
}

absl::Status SnapshotDriver::Submit(const v1::CreateSnapshotRequest& request,
                                    v1::SnapshotProgress* progress) {
  PARAMO_RETURN_IF_ERROR(ValidateRequest(request));
  PARAMO_RETURN_IF_ERROR(CheckStoreLocation(locations_, request.url()));
  MutexLock lock(mu_);
  for (std::list<Task>* tasks : {&queue_, &finished_}) {
    for (Task& task : *tasks) {
      if (task.request.request_id() != request.request_id()) continue;
      if (task.request.name() != request.name()) {
        return absl::InvalidArgumentError("request_id was used for snapshot " +
                                          task.request.name());
      }
      task.cancelled |= request.cancel();
      if (request.cancel()) changed_.NotifyAll();
      *progress = task.progress;
      return absl::OkStatus();
    }
  }
  if (queue_.size() >= kQueuedMax) {
    return absl::ResourceExhaustedError(
        absl::StrCat(kQueuedMax, " snapshots are queued; try again later"));
  }
  queue_.emplace_back(request);
  changed_.NotifyAll();
  return absl::OkStatus();
}

// Requests and schedules take turns, so neither starves the other.
void SnapshotDriver::Run() {
  while (true) {
    RunNextRequest();
    RunDueSchedule();
    MutexLock lock(mu_);
    if (queue_.empty() && !stopping_)
      changed_.WaitFor(mu_, kScheduleCheckPeriod);
    if (stopping_) return;
  }
}

void SnapshotDriver::RunNextRequest() {
  Task* task = nullptr;
  {
    MutexLock lock(mu_);
    if (queue_.empty()) return;
    task = &queue_.front();
  }
  const absl::Status status = Take(*task, /*schedule=*/"");
  MutexLock lock(mu_);
  // The client's next poll restarts the request, wherever the leader is.
  if (deposed_) return queue_.pop_front();
  task->progress.set_phase(status.ok() ? v1::SnapshotProgress::DONE
                                       : v1::SnapshotProgress::FAILED);
  task->progress.set_error_code(status.raw_code());
  task->progress.set_error(Printable(status.message(), kErrorBytesMax));
  finished_.splice(finished_.end(), queue_, queue_.begin());
  if (finished_.size() > kFinishedMax) finished_.pop_front();
}

void SnapshotDriver::RunDueSchedule() {
  v1::ScheduleStatus due;
  uint64_t cluster_id = 0;
  WithCore([&](Core& core) {
    if (const auto* found = core.schedules().FindDue(absl::Now())) due = *found;
    cluster_id = core.cluster_id();
    return absl::OkStatus();
  }).IgnoreError();
  if (!due.has_schedule()) return;

  Task task(RequestOf(due.schedule()));
  const absl::Duration started = clock_.Now();
  Schedules::Run run;
  run.status = Take(task, due.schedule().name());
  run.cost = clock_.Now() - started;
  if (run.status.ok()) {
    run.snapshot = task.request.name();
    run.status = Annotate(Retain(due.schedule(), cluster_id), "retention");
  }
  // If this fails, the schedule is still due at the next leader.
  WithCore([&](Core& core) {
    core.schedules().Finish(due, run, absl::Now());
    return absl::OkStatus();
  }).IgnoreError();
}

absl::Status SnapshotDriver::Take(Task& task, const std::string& schedule) {
  deposed_ = false;
  const absl::Time started = absl::Now();
  leveler_.ExcuseDelay();
  const auto store = OpenAllowedStore(locations_, task.request.url());
  absl::Status status = Annotate(store.status(), "coordinator");
  if (status.ok()) {
    status = TakeSnapshot(
        {.request = task.request,
         .schedule = schedule,
         .repository = SnapshotRepository(**store),
         .clock = clock_,
         .leveler = leveler_,
         .tls = tls_,
         .with_core = std::bind_front(&SnapshotDriver::WithCore, this),
         .report =
             std::bind_front(&SnapshotDriver::Report, this, std::ref(task))});
  }
  (status.ok() ? committed_ : failed_).Add();
  Record(task, started, status);
  if (status.ok()) {
    LogInfo("committed snapshot %s to %s", task.request.name(),
            (*store)->url());
  } else {
    LogError("snapshot %s failed: %s", task.request.name(), ToString(status));
  }
  return status;
}

void SnapshotDriver::Record(const Task& task, absl::Time started,
                            const absl::Status& status) {
  v1::StoredSnapshots::Entry entry;
  entry.set_name(task.request.name());
  entry.set_url(task.request.url());
  entry.set_started(absl::ToDoubleSeconds(started - absl::UnixEpoch()));
  entry.set_seconds(absl::ToDoubleSeconds(absl::Now() - started));
  entry.set_error(Printable(status.message(), kErrorBytesMax));
  {
    MutexLock lock(mu_);
    entry.set_rows(task.progress.rows_total());
    entry.set_bytes_written(task.progress.bytes_written());
  }
  WithCore([&](Core& core) {
    core.snapshot_history().Add(entry);
    return absl::OkStatus();
  }).IgnoreError();
}

absl::Status SnapshotDriver::Report(Task& task,
                                    const v1::SnapshotProgress& progress,
                                    absl::Duration wait) {
  PARAMO_RETURN_IF_ERROR(CurrentTerm().status());
  const absl::Duration end = clock_.Now() + wait;
  MutexLock lock(mu_);
  task.progress = progress;
  while (!task.cancelled && !stopping_) {
    const absl::Duration left = end - clock_.Now();
    if (left <= absl::ZeroDuration()) return absl::OkStatus();
    changed_.WaitFor(mu_, left);
  }
  return absl::CancelledError("the snapshot was cancelled");
}

absl::Status SnapshotDriver::WithCore(CoreStep step) {
  PARAMO_ASSIGN_OR_RETURN(const auto term, CurrentTerm());
  // Shared with the loop, which may still be in set_value when this returns.
  auto result = std::make_shared<std::promise<absl::Status>>();
  std::future<absl::Status> done = result->get_future();
  const absl::Status posted = term->loop->Post([result, step](Core& core,
                                                              absl::Duration) {
    result->set_value(core.suspension().ok() ? step(core) : core.suspension());
  });
  return posted.ok() ? done.get() : absl::AbortedError(posted.message());
}

absl::StatusOr<std::shared_ptr<Term>> SnapshotDriver::CurrentTerm() {
  absl::StatusOr<std::shared_ptr<Term>> term = leadership_.Current();
  deposed_ |= !term.ok();
  return term;
}

}  // namespace paramo
