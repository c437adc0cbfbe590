// The coordinator's thread that takes requested and scheduled snapshots.
#pragma once

#include <list>
#include <thread>

#include "common/base/mutex.h"
#include "common/blob/store_locations.h"
#include "common/metrics/metrics.h"
#include "server/coordinator/leader/leadership.h"
#include "server/coordinator/snapshots/take_snapshot.h"

namespace paramo {

// Takes one snapshot at a time. It lives as long as the process and works only
// while the coordinator leads, so a blocked store never delays a failover.
// Requests are not stored; a client repeats its request at the next leader.
//
// Threads: any.
class SnapshotDriver {
 public:
  SnapshotDriver(const Leadership& leadership, const Clock& clock,
                 MetricsRegistry& metrics, tls::CredentialsPtr tls,
                 StoreLocations locations);
  ~SnapshotDriver();

  // Snapshots.CreateSnapshot of snapshot.proto. Does not block.
  absl::Status Submit(const v1::CreateSnapshotRequest& request,
                      v1::SnapshotProgress* progress);

  const StoreLocations& locations() const { return locations_; }

 private:
  struct Task;

  void Run();
  void RunNextRequest();
  void RunDueSchedule();
  absl::Status Take(Task& task, const std::string& schedule);
  void Record(const Task& task, absl::Time started, const absl::Status& status);
  absl::Status Report(Task& task, const v1::SnapshotProgress& progress,
                      absl::Duration wait);
  absl::Status WithCore(CoreStep step);
  absl::StatusOr<std::shared_ptr<Term>> CurrentTerm();

  const Leadership& leadership_;
  const Clock& clock_;
  const tls::CredentialsPtr tls_;
  const StoreLocations locations_;
  Counter& committed_;
  Counter& failed_;

  // Used by thread_ only.
  Leveler leveler_;
  bool deposed_ = false;  // the current snapshot found no term

  Mutex mu_;
  CondVar changed_;
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;
  std::list<Task> queue_ ABSL_GUARDED_BY(mu_);     // the first is running
  std::list<Task> finished_ ABSL_GUARDED_BY(mu_);  // oldest first

  std::thread thread_;
};

}  // namespace paramo
