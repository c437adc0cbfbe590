#include "server/coordinator/snapshots/schedules.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/blob/blob_store.h"
#include "common/snapshot/manifest.h"
#include "paramo/v1/snapshot.pb.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

constexpr size_t kSchedulesMax = 16;
constexpr size_t kScheduleNameBytesMax = 100;  // leaves room for a timestamp
constexpr size_t kUrlBytesMax = 4096;
constexpr size_t kScheduleBytesMax = size_t{64} << 10;
// Snapshot names have a resolution of one second.
constexpr absl::Duration kIntervalMin = absl::Seconds(1);
constexpr absl::Duration kIntervalMax = absl::Hours(365 * 24);
constexpr absl::Duration kRetryDelayMax = absl::Minutes(1);
constexpr double kMtbfDefaultSeconds = 24 * 3600;
constexpr absl::Duration kRewriteAfterDefault = absl::Hours(7 * 24);
constexpr size_t kWarningsMax = 16;
// Stored in place of the names for all tables of a prefix.
constexpr char kAllOfPrefix[] = "*";
constexpr absl::Duration kEventLife = absl::Hours(7 * 24);
constexpr char kEventTimeFormat[] = "%Y-%m-%dT%H:%M:%SZ";
// Longer than the 20 s after which a silent S3 request is repeated.
constexpr absl::Duration kDelayGrace = absl::Seconds(30);
// The snapshot itself, and twice as long for verification.
constexpr int kCostsPerRun = 3;
constexpr double kNewCostWeight = 0.25;
// Servers that fail together interrupt training once.
constexpr absl::Duration kSameFailure = absl::Seconds(10);

absl::Status ValidateSeconds(absl::string_view what, double seconds) {
  if (seconds == 0 || (seconds >= absl::ToDoubleSeconds(kIntervalMin) &&
                       seconds <= absl::ToDoubleSeconds(kIntervalMax))) {
    return absl::OkStatus();
  }
  return absl::InvalidArgumentError(absl::StrCat(
      what, " is ", seconds, " s; it must be between 1 second and 365 days"));
}

absl::Status ValidateSchedule(const v1::SnapshotSchedule& schedule) {
  PARAMO_RETURN_IF_ERROR(CheckSnapshotName(schedule.name()));
  PARAMO_RETURN_IF_ERROR(
      ValidateText("schedule name", schedule.name(), kScheduleNameBytesMax));
  PARAMO_RETURN_IF_ERROR(ValidateStoreUrl(schedule.url()));
  PARAMO_RETURN_IF_ERROR(ValidateRange("the schedule's size in bytes",
                                       schedule.ByteSizeLong(), 0,
                                       kScheduleBytesMax));
  if (schedule.interval_seconds() != 0 && schedule.mtbf_seconds() != 0) {
    return absl::InvalidArgumentError(
        "an MTBF applies only to an adaptive schedule, not to a fixed "
        "interval");
  }
  PARAMO_RETURN_IF_ERROR(
      ValidateSeconds("the interval", schedule.interval_seconds()));
  PARAMO_RETURN_IF_ERROR(ValidateSeconds("the age for rewriting a table",
                                         schedule.rewrite_after_seconds()));
  return ValidateSeconds("the MTBF", schedule.mtbf_seconds());
}

// The initial MTBF counts as one observed period that ended in a failure.
void UpdateInterval(v1::ScheduleStatus& status, absl::Time now) {
  const v1::SnapshotSchedule& schedule = status.schedule();
  const double initial = schedule.mtbf_seconds() > 0 ? schedule.mtbf_seconds()
                                                     : kMtbfDefaultSeconds;
  const double observed = absl::ToDoubleSeconds(
      now - absl::FromUnixMillis(status.created_unix_ms()));
  status.set_mtbf_seconds((initial + std::max(observed, 0.0)) /
                          static_cast<double>(1 + status.failures()));
  status.set_interval_seconds(schedule.interval_seconds());
  if (schedule.interval_seconds() > 0 || status.cost_seconds() == 0) return;
  const absl::Duration best =
      DalyInterval(absl::Seconds(status.cost_seconds()),
                   absl::Seconds(status.mtbf_seconds()));
  status.set_interval_seconds(
      absl::ToDoubleSeconds(std::max(best, kIntervalMin)));
}

// The run's warnings, then the recent events, newest first. The time at the
// start of a stored warning marks it as an event.
void UpdateWarnings(v1::ScheduleStatus& status, const Schedules::Run& run,
                    absl::Time now) {
  std::vector<std::string> warnings;
  warnings.reserve(run.warnings.size());
  for (const std::string& warning : run.warnings) {
    warnings.push_back(Printable(warning, kErrorBytesMax));
  }
  const std::string stamp =
      absl::FormatTime(kEventTimeFormat, now, absl::UTCTimeZone());
  for (const std::string& event : run.events) {
    warnings.push_back(
        Printable(absl::StrCat(stamp, " ", event), kErrorBytesMax));
  }
  for (const std::string& old : status.last_warnings()) {
    absl::Time time;
    if (absl::ParseTime(kEventTimeFormat, old.substr(0, stamp.size()), &time,
                        nullptr) &&
        now - time < kEventLife) {
      warnings.push_back(old);
    }
  }
  warnings.resize(std::min(warnings.size(), kWarningsMax));
  status.mutable_last_warnings()->Assign(warnings.begin(), warnings.end());
}

}  // namespace

absl::Duration DalyInterval(absl::Duration cost, absl::Duration mtbf) {
  if (cost >= 2 * mtbf) return mtbf;
  const double root = std::sqrt(absl::FDivDuration(cost, 2 * mtbf));
  return 2 * mtbf * root * (1 + root / 3 + root * root / 9) - cost;
}

absl::Duration RewriteAfter(const v1::SnapshotSchedule& schedule) {
  return schedule.rewrite_after_seconds() > 0
             ? absl::Seconds(schedule.rewrite_after_seconds())
             : kRewriteAfterDefault;
}

bool IsDue(const v1::ScheduleStatus& status, absl::Time now) {
  const absl::Duration left = absl::FromUnixMillis(status.next_unix_ms()) - now;
  const absl::Duration interval = absl::Seconds(status.interval_seconds());
  return left <= absl::ZeroDuration() || left > interval + kRetryDelayMax;
}

std::string DescribeDelay(const v1::ScheduleStatus& status,
                          const PendingRun& run) {
  const auto text = [](absl::Duration time) {
    return absl::FormatDuration(absl::Trunc(time, absl::Seconds(1)));
  };
  const absl::Duration idle = std::min(run.idle, run.age);
  if (idle > kDelayGrace) {
    return absl::StrCat("the current run has made no progress for ", text(idle),
                        "; check that the store responds");
  }
  // The duration of the first snapshot is unknown.
  const absl::Duration cost = absl::Seconds(status.cost_seconds());
  if (cost == absl::ZeroDuration() ||
      run.age <= kDelayGrace + absl::Seconds(status.interval_seconds()) +
                     kCostsPerRun * cost) {
    return "";
  }
  return absl::StrCat("the current run is overdue: it has not finished after ",
                      text(run.age));
}

absl::Status ValidateStoreUrl(const std::string& url) {
  PARAMO_RETURN_IF_ERROR(ValidateRange("the length of the store URL",
                                       url.size(), 1, kUrlBytesMax));
  if (url[0] == '/' || absl::StrContains(url, "://")) {
    return NormalizeStoreUrl(url).status();
  }
  return absl::InvalidArgumentError(
      absl::StrCat("the store path ", Printable(url), " is not absolute"));
}

Schedules::Schedules(Changes& changes) : changes_(changes) {}
Schedules::~Schedules() = default;

absl::Status Schedules::Load(const std::string& value) {
  auto status = std::make_unique<v1::ScheduleStatus>();
  if (!status->ParseFromString(value) ||
      !ValidateSchedule(status->schedule()).ok()) {
    return absl::DataLossError("unreadable snapshot schedule");
  }
  v1::SnapshotSchedule& schedule = *status->mutable_schedule();
  if (schedule.tables_size() == 1 && schedule.tables(0) == kAllOfPrefix) {
    schedule.clear_tables();
  }
  schedules_[schedule.name()].swap(status);
  return absl::OkStatus();
}

absl::Status Schedules::Set(const v1::SnapshotSchedule& schedule,
                            absl::Time now, v1::ScheduleStatus* status) {
  PARAMO_RETURN_IF_ERROR(ValidateSchedule(schedule));
  const bool exists = schedules_.contains(schedule.name());
  if (!exists && schedules_.size() >= kSchedulesMax) {
    return absl::ResourceExhaustedError(absl::StrCat(
        "the cluster has ", kSchedulesMax, " schedules; delete one first"));
  }
  std::unique_ptr<v1::ScheduleStatus>& entry = schedules_[schedule.name()];
  if (!exists ||
      entry->schedule().SerializeAsString() != schedule.SerializeAsString()) {
    entry = std::make_unique<v1::ScheduleStatus>();
    *entry->mutable_schedule() = schedule;
    entry->set_created_unix_ms(absl::ToUnixMillis(now));
    // The replaced schedule may have used this second's snapshot name.
    entry->set_next_unix_ms(
        absl::ToUnixMillis(exists ? now + kIntervalMin : now));
    UpdateInterval(*entry, now);
    Store(*entry);
  }
  *status = *entry;
  return absl::OkStatus();
}

absl::Status Schedules::Delete(const std::string& name) {
  if (schedules_.erase(name) == 0) {
    return absl::NotFoundError(
        absl::StrCat("no snapshot schedule is named ", Printable(name)));
  }
  changes_.Delete(kKeyPrefix + name);
  return absl::OkStatus();
}

void Schedules::FillList(v1::ListSchedulesReply* reply) const {
  for (const auto& [name, status] : schedules_) {
    v1::ScheduleStatus& shown = *reply->add_schedules();
    shown = *status;
    const auto delay = delays_.find(name);
    if (delay == delays_.end()) continue;
    shown.set_last_error(status->last_error().empty()
                             ? delay->second
                             : absl::StrCat(delay->second, "; the run before: ",
                                            status->last_error()));
  }
}

const v1::ScheduleStatus* Schedules::FindDue(const std::string& name,
                                             absl::Time now) const {
  const auto found = schedules_.find(name);
  if (found == schedules_.end() || !IsDue(*found->second, now)) return nullptr;
  return found->second.get();
}

void Schedules::Run::AddError(const absl::Status& error) {
  if (status.ok()) {
    status = error;
  } else if (!error.ok()) {
    status = {status.code(),
              absl::StrCat(status.message(), "; ", error.message())};
  }
}

void Schedules::Finish(const v1::ScheduleStatus& due, const Run& run,
                       absl::Time now) {
  const auto found = schedules_.find(due.schedule().name());
  if (found == schedules_.end() ||
      found->second->created_unix_ms() != due.created_unix_ms()) {
    return;
  }
  v1::ScheduleStatus& status = *found->second;
  const bool committed = !run.snapshot.empty();
  status.set_last_error(Printable(run.status.message(), kErrorBytesMax));
  UpdateWarnings(status, run, now);
  delays_.erase(status.schedule().name());
  if (!run.rewrite.empty()) {
    status.set_last_rewrite(Printable(
        absl::StrCat(run.snapshot, ": ", run.rewrite), kErrorBytesMax));
  }
  if (committed) {
    status.set_last_snapshot(run.snapshot);
    status.set_cost_seconds(
        std::lerp(status.cost_seconds(), absl::ToDoubleSeconds(run.cost),
                  status.cost_seconds() == 0 ? 1.0 : kNewCostWeight));
  }
  UpdateInterval(status, now);
  absl::Duration delay = absl::Seconds(status.interval_seconds());
  const bool usable = committed && !run.damaged;
  if (delay == absl::ZeroDuration() || (!usable && delay > kRetryDelayMax)) {
    delay = kRetryDelayMax;
  }
  status.set_next_unix_ms(absl::ToUnixMillis(now + delay));
  Store(status);
}

void Schedules::NoteFailure(absl::Duration awake) {
  if (awake - last_failure_ < kSameFailure) return;
  last_failure_ = awake;
  for (const auto& [name, status] : schedules_) {
    status->set_failures(status->failures() + 1);
    Store(*status);
  }
}

void Schedules::Store(const v1::ScheduleStatus& status) {
  v1::ScheduleStatus stored = status;
  v1::SnapshotSchedule& schedule = *stored.mutable_schedule();
  if (!schedule.prefix().empty() && schedule.tables().empty()) {
    schedule.add_tables(kAllOfPrefix);
  }
  changes_.Put(kKeyPrefix + schedule.name(), stored.SerializeAsString());
}

}  // namespace paramo
