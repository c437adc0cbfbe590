// The coordinator's threads that take requested and scheduled snapshots.
#pragma once

#include <list>
#include <map>
#include <memory>
#include <string>
#include <thread>
#include <vector>

#include "common/base/mutex.h"
#include "common/blob/store_locations.h"
#include "common/health/gauge_family.h"
#include "common/metrics/metrics.h"
#include "server/coordinator/leader/leadership.h"
#include "server/coordinator/snapshots/copy_driver.h"
#include "server/coordinator/snapshots/schedules.h"
#include "server/coordinator/snapshots/take_snapshot.h"

namespace paramo {

// Each request or scheduled run has a thread. It waits only for earlier ones
// that write the same tables to the same store, so that it can build on them.
// The driver lives as long as the process and works only while the coordinator
// leads. Requests are not stored; a client repeats its request at the next
// leader.
//
// Threads: any.
class SnapshotDriver {
 public:
  SnapshotDriver(const Leadership& leadership, const Clock& clock,
                 const Calendar& calendar, MetricsRegistry& metrics,
                 tls::CredentialsPtr tls, StoreLocations locations);
  // Waits at most 2 s for the stores.
  ~SnapshotDriver();

  // Sets the coordinator's address, which the manifests record.
  void SetAddress(const std::string& address);

  // Implements Snapshots.CreateSnapshot of snapshot.proto. Does not block.
  absl::Status Submit(const tls::Identity& caller,
                      const v1::CreateSnapshotRequest& request,
                      v1::SnapshotProgress* progress);

  // The snapshots and copies that have not ended, whoever has requested them.
  v1::ListOperationsReply ListOperations();
  // For an operator. Does not block.
  // Errors: NOT_FOUND            the snapshot has ended
  //         FAILED_PRECONDITION  it is being committed
  absl::Status Cancel(uint64_t id);

  const StoreLocations& locations() const { return locations_; }
  CopyDriver& copies() { return copies_; }
  ErasureSharer& erasures() { return erasures_; }

 private:
  struct Task;
  struct StoreQueue;

  Task* FindRequest(uint64_t request_id) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Enqueue(const std::string& url, Task task)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Watch();
  void AbandonHungStores() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void QueueDueSchedules(const v1::ListSchedulesReply& schedules)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  Schedules::Delays FindDelays(const v1::ListSchedulesReply& schedules) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  // Returns the first earlier task that `task` must wait for, or null.
  const Task* FindBlocker(const StoreQueue& queue, const Task& task) const
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Run(StoreQueue& queue, std::list<Task>::iterator task);
  absl::Status AwaitEarlierTasks(const StoreQueue& queue, Task& task);
  void RunSchedule(StoreQueue& queue, Task& task);
  void KeepUp(StoreQueue& queue, Task& task, const v1::ScheduleStatus& due,
              const Lineage& lineage, Schedules::Run& run);
  absl::StatusOr<std::unique_ptr<BlobStore>> Open(const StoreQueue& queue,
                                                  Task& task);
  absl::StatusOr<TakenSnapshot> Take(StoreQueue& queue, Task& task,
                                     absl::Duration rewrite_after);
  void Record(const Task& task, absl::Time started, absl::Duration took,
              const absl::StatusOr<TakenSnapshot>& taken);
  absl::Status Report(Task& task, const v1::SnapshotProgress& progress,
                      absl::Duration wait);

  const Leadership& leadership_;
  const Clock& clock_;
  const Calendar& calendar_;
  const absl::Duration started_at_ = clock_.Now();
  const tls::CredentialsPtr tls_;
  const StoreLocations locations_;
  Counter& committed_;
  Counter& incomplete_;
  Counter& failed_;
  health::GaugeFamily missing_;  // used by watcher_

  ErasureSharer erasures_{locations_};
  Attempts attempts_;
  CopyDriver copies_{leadership_, clock_, attempts_, tls_};

  Mutex mu_;
  CondVar changed_;
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
  std::string description_ ABSL_GUARDED_BY(mu_);  // of this coordinator
  // By normalized URL.
  std::map<std::string, std::unique_ptr<StoreQueue>> queues_
      ABSL_GUARDED_BY(mu_);
  std::list<Task> finished_ ABSL_GUARDED_BY(mu_);  // oldest first
  // The threads of finished tasks. They no longer take the mutex.
  std::vector<std::jthread> ended_ ABSL_GUARDED_BY(mu_);

  std::thread watcher_;  // queues due schedules, and waives claims
};

}  // namespace paramo
