// The runs and events that outlast a coordinator
// (docs/internals/coordinator.md#history).
#pragma once

#include <map>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/strings/string_view.h"
#include "absl/time/time.h"
#include "server/coordinator/history/cluster_events.h"
#include "server/coordinator/history/run_log.h"

namespace paramo {
namespace v1 {
class ListJobsReply;
class ListRunsReply;
class ListRunsRequest;
class WorkerHeartbeatRequest;
}  // namespace v1

// What the store lacks.
struct HistoryChanges {
  std::map<uint64_t, RunPtr> runs;  // by id; null if it is forgotten
  std::shared_ptr<const v1::ListEventsReply> events;  // null if unchanged
};

// Owned by the Core. It writes nothing itself: a HistoryWriter takes its
// changes, so that a slow or full store delays no request. Threads: one.
class History {
 public:
  // No job has the id 0.
  static constexpr char kKeyPrefix[] = "jobs/0/";
  static std::string KeyOfRun(uint64_t id);
  static std::string KeyOfEvents();

  // Checks the fields of a heartbeat that the history records.
  // Errors: INVALID_ARGUMENT
  static absl::Status Check(const v1::WorkerHeartbeatRequest& request);

  // Takes a stored entry; `rest` is its key behind kKeyPrefix. An unreadable
  // entry is skipped, because no training depends on it.
  void Load(absl::string_view rest, const std::string& value);
  // Begins the time in which running workers find this coordinator.
  void Resume(absl::Duration now);

  // Whether Sample is due. `now` is waking time.
  bool IsDue(absl::Duration now) const { return now >= sample_at_; }
  // `jobs` are those with live workers, and those that have just lost them.
  void Sample(const v1::ListJobsReply& jobs, HasModel has_model,
              absl::Duration now, absl::Time date);
  // Records one job out of turn, at its end or at an evaluation.
  void Record(const v1::JobReport& job,
              const std::vector<v1::RunMetric>& metrics, HasModel has_model,
              absl::Time date);
  // Records the last heartbeat of a worker that was neither listed nor a
  // member, for a job without live workers.
  void RecordEnd(const v1::WorkerHeartbeatRequest& request, HasModel has_model,
                 absl::Time date);
  // Takes the heartbeat of a worker that has yet to create its job.
  void RecordStart(const v1::WorkerHeartbeatRequest& request);
  // If workers of `job` have started, and their run has not ended, it ends as
  // stopped. Returns whether that was so. For a job that is absent or over.
  bool StopStart(const std::string& job, HasModel has_model, absl::Time date);
  void ForgetStart(const std::string& job) { starts_.erase(job); }
  void OnJobStarting(const std::string& job) { runs_.Outdate(job); }
  void OnState(const v1::ClusterState& state, absl::Time date);

  // Returns whether it has forgotten a run. A run that stays is outdated.
  bool OnJobDeleted(const std::string& job);
  // Moves a model's runs if the table is the model's NAME.model.
  void OnTableRenamed(absl::string_view from, absl::string_view to);
  void OnTablesDropped(HasModel has_model);

  std::vector<RunPtr> ListRuns() const { return runs_.List(); }
  void FillRuns(const v1::ListRunsRequest& request,
                v1::ListRunsReply& reply) const;
  // Sets `replaced_by`, if that applies.
  void FillReplacement(v1::JobReport& job) const;
  std::shared_ptr<const v1::ListEventsReply> events() {
    return events_.Share();
  }

  // With `all`, no change waits for a later call.
  HistoryChanges TakeChanges(absl::Time date, bool all);

 private:
  struct Start {
    std::string model;
    std::string label;
  };

  RunLog runs_;
  std::map<std::string, Start> starts_;  // by job, until the run has ended
  ClusterEvents events_;
  std::shared_ptr<const v1::ListEventsReply> taken_events_ = events_.Share();
  absl::Duration sample_at_;
  absl::Duration listed_at_;  // by when the live workers have listed themselves
};

}  // namespace paramo
