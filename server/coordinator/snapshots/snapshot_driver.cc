#include "server/coordinator/snapshots/snapshot_driver.h"

#include <unistd.h>

#include <algorithm>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "absl/algorithm/container.h"
#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/blob/interruptible_store.h"
#include "common/versions/registry.h"
#include "paramo/v1/monitor.pb.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/snapshots/losses.h"
#include "server/coordinator/snapshots/operations.h"
#include "server/coordinator/snapshots/upkeep.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

constexpr size_t kQueuedMax = 16;  // requests per store
constexpr size_t kBusyStoresMax = 32;
constexpr size_t kFinishedMax = 64;  // results that clients can still poll
constexpr absl::Duration kScheduleCheckPeriod = absl::Milliseconds(200);
// After a start, the time for the servers to correct this host's date.
constexpr absl::Duration kFirstVoteWait = absl::Seconds(3);
// At shutdown, the time for removing the files of unfinished snapshots.
constexpr absl::Duration kShutdownGrace = absl::Seconds(2);
// A cancelled snapshot removes its files, unless its store takes this long for
// one operation.
constexpr absl::Duration kCancelPatience = absl::Seconds(5);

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

// The cluster writes with its own access, which reaches its data directories.
absl::Status CheckCallerMayUse(const tls::Identity& caller,
                               const StoreLocations& locations,
                               const v1::CreateSnapshotRequest& request) {
  const bool lacks_list = locations.empty() && caller.role == tls::kTrainer;
  std::string url = request.url();
  if (!lacks_list && CheckStoreLocation(locations, url).ok()) {
    return absl::OkStatus();
  }
  // A refusal names the store that the user gave, not a model's folder in it.
  if (!FindPublishedModel(request).empty()) {
    url.resize(std::max<size_t>(url.rfind("/models/"), 1));
  }
  if (!lacks_list) return CheckStoreLocation(locations, url);
  return absl::PermissionDeniedError(absl::StrCat(
      "a trainer may write snapshots and versions only to stores that the "
      "operator has allowed; start the coordinator with a --snapshot-locations "
      "that includes ",
      Printable(url)));
}

v1::CreateSnapshotRequest RequestOf(const v1::SnapshotSchedule& schedule,
                                    absl::Time now) {
  v1::CreateSnapshotRequest request;
  request.set_request_id(MakeRandomId());
  request.set_name(schedule.name() + absl::FormatTime("-%Y%m%d-%H%M%S", now,
                                                      absl::UTCTimeZone()));
  request.set_url(schedule.url());
  *request.mutable_tables() = schedule.tables();
  return request;
}

absl::Status SnapshotCancelled() {
  return absl::CancelledError("the snapshot was cancelled");
}

std::string StoreKey(const std::string& url) {
  return NormalizeStoreUrl(url).value_or(url);
}

// Does nothing if this coordinator does not lead.
void TryWithCore(const Leadership& leadership,
                 absl::FunctionRef<void(Core&)> step) {
  bool deposed = false;
  WithCore(leadership, deposed, [step](Core& core) {
    step(core);
    return absl::OkStatus();
  }).IgnoreError();
}

// Does nothing unless the committed request is that of a version.
void RecordVersion(const Leadership& leadership,
                   const v1::CreateSnapshotRequest& request,
                   std::unique_ptr<BlobStore> store) {
  v1::StoredSnapshots::VersionStore published;
  published.set_model(FindPublishedModel(request));
  if (published.model().empty()) return;
  published.set_url(request.url());
  published.set_newest_snapshot(request.name());
  // The publisher reports a registry that cannot be read.
  const auto usage = versions::Registry(std::move(store)).FetchUsage();
  if (usage.ok()) {
    published.set_versions(usage->versions);
    published.set_registry_bytes(usage->bytes);
  }
  TryWithCore(leadership, [&](Core& core) {
    core.snapshot_outcomes().AddVersion(published);
  });
}

// A snapshot that is committed but incomplete also ends with an error.
absl::Status OutcomeOf(const absl::StatusOr<TakenSnapshot>& taken) {
  return taken.ok() ? taken->completeness : taken.status();
}

Counter& SnapshotCounter(MetricsRegistry& metrics, const char* result) {
  return metrics.AddCounter("paramo_coordinator_snapshots_total",
                            "Snapshots that have ended, by result.",
                            {{"result", result}});
}

}  // namespace

// A request, or one run of a schedule.
struct SnapshotDriver::Task {
  uint64_t id = MakeRandomId();  // Operation.id
  std::string description = {};  // such as "snapshot monday"
  std::string schedule = {};
  tls::Identity caller = {};
  std::set<std::string> tables = {};  // empty means all that `caller` may use
  // For a schedule, the task's thread sets it under mu_ when the run starts.
  v1::CreateSnapshotRequest request = {};
  absl::Duration queued_at = {};
  bool deposed = false;  // it found no term; used by the task's thread
  StoreInterrupter interrupter = {};
  // Guarded by mu_.
  absl::Status cancellation = {};  // OK unless it was cancelled
  bool started = false;
  bool is_taken = false;            // committed or failed; upkeep may remain
  absl::Duration polled_at = {};    // by its client
  absl::Duration advanced_at = {};  // its last progress
  v1::SnapshotProgress progress = {};
  std::jthread thread = {};

  // A commit is never interrupted. Its manifest could otherwise reach the store
  // after the next snapshot has removed its chunks.
  bool TryCancel(const absl::Status& cause) {
    if (progress.phase() != v1::SnapshotProgress::COMMITTING) {
      cancellation.Update(cause);
    }
    return !cancellation.ok();
  }

  v1::Operation Describe(absl::Duration now) const {
    v1::Operation operation;
    operation.set_id(id);
    operation.set_name(request.name().empty() ? schedule : request.name());
    if (const std::string model = FindPublishedModel(request); !model.empty()) {
      operation.set_kind(v1::Operation::PUBLISH);
      operation.set_name(model);
    }
    operation.set_prefix(caller.prefix);
    operation.set_seconds(absl::ToDoubleSeconds(now - queued_at));
    *operation.mutable_progress() = progress;
    operation.mutable_progress()->clear_warnings();
    operation.set_is_scheduled(!schedule.empty());
    operation.set_is_client_gone(schedule.empty() &&
                                 now - polled_at > kStalledAfter);
    operation.set_is_cancelled(!cancellation.ok());
    return operation;
  }

  // A snapshot of everything does not hold back that of one model.
  bool Overlaps(const Task& other) const {
    if (tables.empty() && other.tables.empty()) {
      return caller.prefix == other.caller.prefix;
    }
    return absl::c_any_of(tables, [&](const std::string& name) {
      return other.tables.contains(name);
    });
  }
};

// The tasks of one store. Guarded by mu_, and kept while it has tasks.
struct SnapshotDriver::StoreQueue {
  std::string url;  // constant
  Scrubber scrubber;
  std::list<Task> tasks;  // oldest first
};

SnapshotDriver::SnapshotDriver(const Leadership& leadership, const Clock& clock,
                               const Calendar& calendar,
                               MetricsRegistry& metrics,
                               tls::CredentialsPtr tls,
                               StoreLocations locations)
    : leadership_(leadership),
      clock_(clock),
      calendar_(calendar),
      tls_(std::move(tls)),
      locations_(std::move(locations)),
      committed_(SnapshotCounter(metrics, "committed")),
      incomplete_(SnapshotCounter(metrics, "incomplete")),
      failed_(SnapshotCounter(metrics, "failed")),
      missing_(metrics, "paramo_coordinator_snapshot_missing",
               "1 for each model or table that its latest snapshot lacks."),
      watcher_([this] { Watch(); }) {}

SnapshotDriver::~SnapshotDriver() {
  erasures_.Stop();
  {
    MutexLock lock(mu_);
    stopping_ = true;
    changed_.NotifyAll();
    for (const auto& [url, queue] : queues_) {
      for (Task& task : queue->tasks)
        task.interrupter.Interrupt(kShutdownGrace);
    }
  }
  watcher_.join();
  MutexLock lock(mu_);
  for (const auto& [url, queue] : queues_) {
    while (!queue->tasks.empty()) changed_.Wait(mu_);
  }
  ended_.clear();
}

void SnapshotDriver::SetAddress(const std::string& address) {
  char host[256] = "";
  ::gethostname(host, sizeof host - 1);
  MutexLock lock(mu_);
  description_ = absl::StrCat(Printable(host), "/", address);
}

absl::Status SnapshotDriver::Submit(const tls::Identity& caller,
                                    const v1::CreateSnapshotRequest& request,
                                    v1::SnapshotProgress* progress) {
  PARAMO_RETURN_IF_ERROR(ValidateRequest(request));
  PARAMO_RETURN_IF_ERROR(CheckCallerMayUse(caller, locations_, request));
  const std::string url = StoreKey(request.url());
  MutexLock lock(mu_);
  if (Task* task = FindRequest(request.request_id())) {
    if (task->request.name() != request.name()) {
      return absl::InvalidArgumentError("request_id was used for snapshot " +
                                        task->request.name());
    }
    task->polled_at = clock_.Now();
    if (request.cancel() && task->TryCancel(SnapshotCancelled())) {
      changed_.NotifyAll();
    }
    *progress = task->progress;
    return absl::OkStatus();
  }
  size_t queued = 0;
  size_t other_stores = 0;
  for (const auto& [key, queue] : queues_) {
    const size_t requests = absl::c_count_if(
        queue->tasks, [](const Task& task) { return task.schedule.empty(); });
    if (key == url) queued = requests;
    if (key != url && requests > 0) ++other_stores;
  }
  if (queued >= kQueuedMax || other_stores >= kBusyStoresMax) {
    return absl::ResourceExhaustedError(
        queued >= kQueuedMax
            ? absl::StrCat(kQueuedMax, " snapshots are queued for ", url,
                           "; try again later")
            : absl::StrCat("snapshots are queued for ", kBusyStoresMax,
                           " other stores; try again later"));
  }
  Enqueue(url, {.description = "snapshot " + request.name(),
                .caller = caller,
                .tables = {request.tables().begin(), request.tables().end()},
                .request = request,
                .cancellation =
                    request.cancel() ? SnapshotCancelled() : absl::OkStatus()});
  return absl::OkStatus();
}

v1::ListOperationsReply SnapshotDriver::ListOperations() {
  v1::ListOperationsReply list;
  copies_.AddOperations(list);
  const absl::Duration now = clock_.Now();
  MutexLock lock(mu_);
  for (const auto& [url, queue] : queues_) {
    for (const Task& task : queue->tasks) {
      if (task.is_taken) continue;
      v1::Operation& operation = *list.add_operations() = task.Describe(now);
      operation.set_url(url);
    }
  }
  return list;
}

absl::Status SnapshotDriver::Cancel(uint64_t id) {
  MutexLock lock(mu_);
  for (const auto& [url, queue] : queues_) {
    const auto task = std::ranges::find(queue->tasks, id, &Task::id);
    if (task == queue->tasks.end() || task->is_taken) continue;
    if (!task->TryCancel(CancelledByOperator())) {
      return absl::FailedPreconditionError(
          "the operation is being committed, so it cannot be cancelled any "
          "more; it ends when its store responds, and holds up no drain");
    }
    changed_.NotifyAll();
    return absl::OkStatus();
  }
  return absl::NotFoundError("the snapshot has ended");
}

SnapshotDriver::Task* SnapshotDriver::FindRequest(uint64_t request_id) {
  std::vector<std::list<Task>*> lists = {&finished_};
  for (const auto& [url, queue] : queues_) lists.push_back(&queue->tasks);
  for (std::list<Task>* tasks : lists) {
    for (Task& task : *tasks) {
      if (task.schedule.empty() && task.request.request_id() == request_id) {
        return &task;
      }
    }
  }
  return nullptr;
}

void SnapshotDriver::Enqueue(const std::string& url, Task task) {
  std::unique_ptr<StoreQueue>& entry = queues_[url];
  if (entry == nullptr) {
    entry = std::make_unique<StoreQueue>();
    entry->url = url;
  }
  StoreQueue& queue = *entry;
  task.queued_at = task.advanced_at = task.polled_at = clock_.Now();
  const auto added = queue.tasks.insert(queue.tasks.end(), std::move(task));
  added->thread = std::jthread([this, &queue, added] { Run(queue, added); });
}

void SnapshotDriver::Watch() {
  Schedules::Delays delays;
  while (true) {
    v1::ListSchedulesReply schedules;
    std::map<MetricLabels, double> missing;
    TryWithCore(leadership_, [&](Core& core) {
      const v1::StoredSnapshots outcomes = core.snapshot_outcomes().Read();
      for (const std::string& name : outcomes.missing()) {
        missing[{{"name", ShortenModelName(name)}}] = 1;
      }
      core.handover_turns().SetWaived(FindWaivedClaims(ListOperations()));
      core.schedules().SetDelays(delays);
      core.schedules().FillList(&schedules);
    });
    missing_.Set(std::move(missing));
    MutexLock lock(mu_);
    if (stopping_) return;
    ended_.clear();
    AbandonHungStores();
    QueueDueSchedules(schedules);
    delays = FindDelays(schedules);
    changed_.WaitFor(mu_, kScheduleCheckPeriod);
  }
}

void SnapshotDriver::AbandonHungStores() {
  for (const auto& [url, queue] : queues_) {
    for (const Task& task : queue->tasks) {
      if (task.cancellation.ok() || task.is_taken) continue;
      if (task.interrupter.LongestWait() < kCancelPatience) continue;
      task.interrupter.Interrupt(absl::ZeroDuration());
    }
  }
}

// Also drops the idle queues that no schedule uses.
void SnapshotDriver::QueueDueSchedules(
    const v1::ListSchedulesReply& schedules) {
  const Date now = calendar_.Now();
  if (!now.agreed && clock_.Now() - started_at_ < kFirstVoteWait) return;
  std::set<std::string> scheduled;
  for (const v1::ScheduleStatus& status : schedules.schedules()) {
    const std::string& name = status.schedule().name();
    const std::string url = StoreKey(status.schedule().url());
    scheduled.insert(url);
    const auto queue = queues_.find(url);
    const auto is_its_run = [&](const Task& t) { return t.schedule == name; };
    if (IsDue(status, now.time) &&
        (queue == queues_.end() ||
         absl::c_none_of(queue->second->tasks, is_its_run))) {
      const auto& tables = status.schedule().tables();
      Enqueue(url, {.description = "schedule " + name,
                    .schedule = name,
                    .caller = {.prefix = status.schedule().prefix()},
                    .tables = {tables.begin(), tables.end()}});
    }
  }
  std::erase_if(queues_, [&](const auto& entry) {
    return entry.second->tasks.empty() && !scheduled.contains(entry.first);
  });
}

Schedules::Delays SnapshotDriver::FindDelays(
    const v1::ListSchedulesReply& schedules) const {
  Schedules::Delays delays;
  const absl::Duration now = clock_.Now();
  for (const v1::ScheduleStatus& status : schedules.schedules()) {
    const auto found = queues_.find(StoreKey(status.schedule().url()));
    if (found == queues_.end()) continue;
    const StoreQueue& queue = *found->second;
    for (const Task& task : queue.tasks) {
      if (task.schedule != status.schedule().name()) continue;
      const Task* active = &task;
      while (const Task* earlier = FindBlocker(queue, *active))
        active = earlier;
      std::string delay = DescribeDelay(
          status,
          {.age = now - task.queued_at, .idle = now - active->advanced_at});
      if (delay.empty()) continue;
      if (!task.progress.waiting_for().empty()) {
        absl::StrAppend(&delay, "; it waits for ", task.progress.waiting_for());
      }
      delays[task.schedule] = delay;
    }
  }
  return delays;
}

const SnapshotDriver::Task* SnapshotDriver::FindBlocker(
    const StoreQueue& queue, const Task& task) const {
  for (const Task& earlier : queue.tasks) {
    if (task.started || &earlier == &task) break;
    if (earlier.Overlaps(task) || earlier.description == task.description) {
      return &earlier;
    }
  }
  return nullptr;
}

void SnapshotDriver::Run(StoreQueue& queue, std::list<Task>::iterator task) {
  absl::Status status = AwaitEarlierTasks(queue, *task);
  if (status.ok() && task->schedule.empty()) {
    status = OutcomeOf(Take(queue, *task, absl::InfiniteDuration()));
  } else if (!task->schedule.empty() && !task->deposed) {
    // Also if it is cancelled, because the schedule would otherwise stay due.
    RunSchedule(queue, *task);
  }
  MutexLock lock(mu_);
  task->progress.set_phase(status.ok() ? v1::SnapshotProgress::DONE
                                       : v1::SnapshotProgress::FAILED);
  task->progress.set_error_code(status.raw_code());
  task->progress.set_error(Printable(status.message(), kErrorBytesMax));
  task->progress.clear_waiting_for();
  ended_.push_back(std::move(task->thread));
  // If deposed, the client's next poll restarts the request at the leader.
  if (task->schedule.empty() && !task->deposed) {
    finished_.splice(finished_.end(), queue.tasks, task);
    if (finished_.size() > kFinishedMax) finished_.pop_front();
  } else {
    queue.tasks.erase(task);
  }
  changed_.NotifyAll();
}

absl::Status SnapshotDriver::AwaitEarlierTasks(const StoreQueue& queue,
                                               Task& task) {
  MutexLock lock(mu_);
  while (const Task* earlier = FindBlocker(queue, task)) {
    if (!task.cancellation.ok() || stopping_) break;
    task.progress.set_waiting_for(
        earlier->description + ", which writes the same tables to this store");
    changed_.Wait(mu_);
  }
  task.deposed = stopping_;
  PARAMO_RETURN_IF_ERROR(task.cancellation);
  if (stopping_) return SnapshotCancelled();
  task.started = true;
  task.advanced_at = clock_.Now();
  task.progress.clear_waiting_for();
  return absl::OkStatus();
}

void SnapshotDriver::RunSchedule(StoreQueue& queue, Task& task) {
  // It may have run, changed or been deleted since it was queued.
  v1::ScheduleStatus due;
  TryWithCore(leadership_, [&](Core& core) {
    const auto* found =
        core.schedules().FindDue(task.schedule, calendar_.Now().time);
    if (found != nullptr) due = *found;
  });
  const auto& tables = due.schedule().tables();
  if (!due.has_schedule() || StoreKey(due.schedule().url()) != queue.url ||
      due.schedule().prefix() != task.caller.prefix ||
      std::set<std::string>(tables.begin(), tables.end()) != task.tables) {
    return;
  }

  const absl::Time date = calendar_.Now().time;
  {
    MutexLock lock(mu_);
    task.request = RequestOf(due.schedule(), date);
  }
  const absl::Duration started = clock_.Now();
  const auto taken = Take(queue, task, RewriteAfter(due.schedule()));
  Schedules::Run run = {"", clock_.Now() - started, OutcomeOf(taken)};
  if (taken.ok()) {
    run.snapshot = task.request.name();
    run.warnings = taken->warnings;
    run.rewrite = taken->rewrite;
    if (!taken->dropped_tables.empty()) {
      run.AddError(absl::NotFoundError(taken->dropped_tables));
    }
    KeepUp(queue, task, due, taken->lineage, run);
    for (const std::string& event : run.events) {
      LogWarning("snapshot schedule %s: %s", task.schedule, event);
    }
    if (!run.status.ok()) {
      LogError("snapshot schedule %s: %s", task.schedule, ToString(run.status));
    }
  }
  // If this fails, the schedule is still due at the next leader.
  TryWithCore(leadership_, [&](Core& core) {
    core.schedules().Finish(due, run, calendar_.Now().time);
  });
}

// Works on a copy of the scrubber, because other schedules may use the store.
void SnapshotDriver::KeepUp(StoreQueue& queue, Task& task,
                            const v1::ScheduleStatus& due,
                            const Lineage& lineage, Schedules::Run& run) {
  const auto store = Open(queue, task);
  run.AddError(store.status());
  if (!store.ok()) return;
  const auto is_awaited = [&] {
    MutexLock lock(mu_);
    for (const Task& other : queue.tasks) {
      if (FindBlocker(queue, other) == &task) return true;
    }
    return stopping_;
  };
  Scrubber before;
  {
    MutexLock lock(mu_);
    before = queue.scrubber;
  }
  Scrubber scrubber = before;
  RunUpkeep({due, lineage, **store, scrubber, clock_, calendar_, is_awaited},
            run);
  MutexLock lock(mu_);
  queue.scrubber.Merge(before, scrubber);
}

absl::StatusOr<std::unique_ptr<BlobStore>> SnapshotDriver::Open(
    const StoreQueue& queue, Task& task) {
  const auto open = [allowed = locations_, url = queue.url] {
    return OpenAllowedStore(allowed, url);
  };
  auto store = task.interrupter.Open(open, [this, &task] {
    MutexLock lock(mu_);
    task.advanced_at = clock_.Now();
  });
  PARAMO_RETURN_IF_ERROR(Annotate(store.status(), "coordinator"));
  return store;
}

absl::StatusOr<TakenSnapshot> SnapshotDriver::Take(
    StoreQueue& queue, Task& task, absl::Duration rewrite_after) {
  const absl::Time started = calendar_.Now().time;
  const absl::Duration steady_start = clock_.Now();
  std::string description;
  Scrubber::Damage damage;
  {
    MutexLock lock(mu_);
    description = description_;
    damage = queue.scrubber.damage();
    task.progress.set_waiting_for("the store to respond");
  }
  const CutContext cut = {
      .clock = clock_,
      .attempts = attempts_,
      .operation = task.id,
      .description = task.description,
      .caller = task.caller,
      .tls = tls_,
      .with_core = std::bind_front(WithCore, std::cref(leadership_),
                                   std::ref(task.deposed)),
      .report = std::bind_front(&SnapshotDriver::Report, this, std::ref(task))};
  auto store = Open(queue, task);
  absl::StatusOr<TakenSnapshot> taken =
      !store.ok() ? store.status()
                  : TakeSnapshot({.request = task.request,
                                  .schedule = task.schedule,
                                  .coordinator = description,
                                  .store = **store,
                                  .damage = damage,
                                  .rewrite_after = rewrite_after,
                                  .calendar = calendar_,
                                  .erasures = erasures_,
                                  .cut = cut});
  {
    MutexLock lock(mu_);
    task.is_taken = true;
    if (!taken.ok() && !task.cancellation.ok()) taken = task.cancellation;
  }
  Record(task, started, clock_.Now() - steady_start, taken);
  if (taken.ok()) RecordVersion(leadership_, task.request, *std::move(store));
  if (taken.ok() && !taken->rewrite.empty()) {
    LogInfo("snapshot %s %s", task.request.name(), taken->rewrite);
  }
  return taken;
}

void SnapshotDriver::Record(const Task& task, absl::Time started,
                            absl::Duration took,
                            const absl::StatusOr<TakenSnapshot>& taken) {
  const absl::Status status = OutcomeOf(taken);
  (status.ok() ? committed_ : taken.ok() ? incomplete_ : failed_).Add();
  if (status.ok()) {
    LogInfo("committed snapshot %s to %s", task.request.name(),
            StoreKey(task.request.url()));
  } else {
    LogError("snapshot %s failed: %s", task.request.name(), ToString(status));
  }
  v1::StoredSnapshots::Entry entry;
  entry.set_name(task.request.name());
  entry.set_url(task.request.url());
  entry.set_started(absl::ToDoubleSeconds(started - absl::UnixEpoch()));
  entry.set_seconds(absl::ToDoubleSeconds(took));
  entry.set_error(Printable(status.message(), kErrorBytesMax));
  {
    MutexLock lock(mu_);
    entry.set_rows(task.progress.rows_total());
    entry.set_bytes_written(task.progress.bytes_written());
  }
  if (status.ok() && !FindPublishedModel(task.request).empty()) return;
  TryWithCore(leadership_,
              [&](Core& core) { core.snapshot_outcomes().Add(entry); });
}

absl::Status SnapshotDriver::Report(Task& task,
                                    const v1::SnapshotProgress& progress,
                                    absl::Duration wait) {
  const absl::Status leading = leadership_.Current().status();
  task.deposed |= !leading.ok();
  PARAMO_RETURN_IF_ERROR(leading);
  const absl::Duration end = clock_.Now() + wait;
  MutexLock lock(mu_);
  // Cutting has its own time limit.
  if (progress.phase() != v1::SnapshotProgress::WRITING ||
      progress.rows_done() != task.progress.rows_done() ||
      progress.bytes_written() != task.progress.bytes_written()) {
    task.advanced_at = clock_.Now();
  }
  task.progress = progress;
  while (task.cancellation.ok() && !stopping_) {
    const absl::Duration left = end - clock_.Now();
    if (left <= absl::ZeroDuration()) return absl::OkStatus();
    changed_.WaitFor(mu_, left);
  }
  return SnapshotCancelled();
}

}  // namespace paramo
