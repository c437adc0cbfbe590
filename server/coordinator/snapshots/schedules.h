// The stored snapshot schedules and when each is due.
#pragma once

#include <map>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "server/coordinator/changes.h"

namespace paramo {
namespace v1 {
class ListSchedulesReply;
class ScheduleStatus;
class SnapshotSchedule;
}  // namespace v1

// The time between checkpoints that minimizes the expected run time, given the
// cost of one and the mean time between failures. Daly's (2006) higher-order
// form of Young's sqrt(2 cost mtbf).
absl::Duration DalyInterval(absl::Duration cost, absl::Duration mtbf);

// How old a table's last full copy may become.
absl::Duration RewriteAfter(const v1::SnapshotSchedule& schedule);

// A schedule is also due if its next run is further away than Finish would
// have planned, because the date has then gone back.
bool IsDue(const v1::ScheduleStatus& status, absl::Time now);

// A run that is due and has not finished.
struct PendingRun {
  absl::Duration age;   // since it was queued
  absl::Duration idle;  // since its last progress, or that of what it awaits
};
// Says why the run is late, or returns "" if it is not.
std::string DescribeDelay(const v1::ScheduleStatus& status,
                          const PendingRun& run);

// Errors: INVALID_ARGUMENT  malformed, too long, or a relative path
absl::Status ValidateStoreUrl(const std::string& url);

// A pure state machine. It uses the cluster's date, because schedules outlive
// the coordinator's process.
class Schedules {
 public:
  static constexpr const char* kKeyPrefix = "schedules/";

  explicit Schedules(Changes& changes);
  ~Schedules();

  absl::Status Load(const std::string& value);

  // Setting an identical schedule changes nothing.
  // Errors: INVALID_ARGUMENT, RESOURCE_EXHAUSTED
  absl::Status Set(const v1::SnapshotSchedule& schedule, absl::Time now,
                   v1::ScheduleStatus* status);
  absl::Status Delete(const std::string& name);  // NOT_FOUND
  void FillList(v1::ListSchedulesReply* reply) const;

  // By schedule name. FillList adds them to `last_error`; they are not stored.
  using Delays = std::map<std::string, std::string>;
  void SetDelays(const Delays& delays) { delays_ = delays; }

  // Returns the schedule if it exists and is due, or null.
  const v1::ScheduleStatus* FindDue(const std::string& name,
                                    absl::Time now) const;

  struct Run {
    std::string snapshot;  // empty unless it was committed
    absl::Duration cost;
    absl::Status status;  // of the snapshot, verification and retention
    std::vector<std::string> warnings = {};
    std::string rewrite = {};  // which damaged or old copies it replaced
    bool damaged = false;      // the new snapshot failed verification
    // Losses that only this run can see. They stay among the warnings for a
    // week, after the time of the run.
    std::vector<std::string> events = {};

    void AddError(const absl::Status& error);
  };
  // Plans the next run, unless `due` was deleted or replaced meanwhile.
  void Finish(const v1::ScheduleStatus& due, const Run& run, absl::Time now);

  // A server has failed. `awake` is the coordinator's waking time.
  void NoteFailure(absl::Duration awake);

 private:
  void Store(const v1::ScheduleStatus& status);

  Changes& changes_;
  std::map<std::string, std::unique_ptr<v1::ScheduleStatus>> schedules_;
  Delays delays_;
  absl::Duration last_failure_ = -absl::InfiniteDuration();
};

}  // namespace paramo
