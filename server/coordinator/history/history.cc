#include "server/coordinator/history/history.h"

#include <set>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "paramo/v1/control.pb.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

constexpr char kRunFolder[] = "run/";
constexpr char kEventsEntry[] = "events";
constexpr char kRecordsSuffix[] = ".model";
constexpr absl::Duration kSamplePeriod = absl::Milliseconds(500);
// Workers without a job and the sites of a federation reconnect within this.
constexpr absl::Duration kListingWait = absl::Seconds(30);

double UnixSecondsOf(absl::Time date) {
  return absl::ToDoubleSeconds(date - absl::UnixEpoch());
}

absl::Status CheckSize(const char* what, size_t size, size_t size_max) {
  return ValidateRange(what, size, 0, size_max);
}

}  // namespace

std::string History::KeyOfRun(uint64_t id) {
  return absl::StrCat(kKeyPrefix, kRunFolder, id);
}

std::string History::KeyOfEvents() {
  return absl::StrCat(kKeyPrefix, kEventsEntry);
}

absl::Status History::Check(const v1::WorkerHeartbeatRequest& request) {
  const v1::WorkerProgress& progress = request.progress();
  PARAMO_RETURN_IF_ERROR(CheckSize("the length of the model's name",
                                   progress.model().size(),
                                   kTableNameBytesMax));
  PARAMO_RETURN_IF_ERROR(CheckSize("the length of the run's label",
                                   progress.run_label().size(),
                                   kRunLabelBytesMax));
  PARAMO_RETURN_IF_ERROR(CheckSize("the number of metrics",
                                   request.metrics_size(), kRunMetricsMax));
  for (const v1::RunMetric& metric : request.metrics()) {
    PARAMO_RETURN_IF_ERROR(CheckSize("the length of a metric's name",
                                     metric.name().size(),
                                     kMetricNameBytesMax));
  }
  return absl::OkStatus();
}

void History::Load(absl::string_view rest, const std::string& value) {
  v1::Run run;
  v1::ListEventsReply events;
  if (rest == kEventsEntry && events.ParseFromString(value)) {
    events_.Load(std::move(events));
    taken_events_ = events_.Share();
  } else if (absl::StartsWith(rest, kRunFolder) && run.ParseFromString(value) &&
             KeyOfRun(run.id()) == absl::StrCat(kKeyPrefix, rest)) {
    runs_.Load(std::move(run));
  } else {
    LogWarning("skipping the unreadable entry %s%s of the history", kKeyPrefix,
               Printable(rest));
  }
}

void History::Resume(absl::Duration now) { listed_at_ = now + kListingWait; }

void History::Sample(const v1::ListJobsReply& jobs, HasModel has_model,
                     absl::Duration now, absl::Time date) {
  sample_at_ = now + kSamplePeriod;
  std::set<std::string> names;
  for (const auto* reports : {&jobs.jobs(), &jobs.federations()}) {
    for (const v1::JobReport& job : *reports) {
      names.insert(job.spec().name());
      Record(job, {}, has_model, date);
    }
  }
  if (now >= listed_at_) runs_.InterruptExcept(names);
}

void History::Record(const v1::JobReport& job,
                     const std::vector<v1::RunMetric>& metrics,
                     HasModel has_model, absl::Time date) {
  events_.Observe(job, UnixSecondsOf(date));
  runs_.Observe(job, metrics, has_model, UnixSecondsOf(date));
}

void History::OnState(const v1::ClusterState& state, absl::Time date) {
  events_.Observe(state, UnixSecondsOf(date));
}

bool History::OnJobDeleted(const std::string& job) {
  const size_t before = runs_.List().size();
  if (runs_.ForgetJob(job)) events_.ForgetJob(job);
  return runs_.List().size() < before;
}

void History::OnTableRenamed(absl::string_view from, absl::string_view to) {
  if (absl::ConsumeSuffix(&from, kRecordsSuffix) &&
      absl::ConsumeSuffix(&to, kRecordsSuffix)) {
    runs_.RenameModel(std::string(from), std::string(to));
  }
}

void History::OnTablesDropped(HasModel has_model) {
  for (const std::string& job : runs_.ForgetModels(has_model)) {
    events_.ForgetJob(job);
  }
}

void History::FillRuns(const std::string& name,
                       v1::ListRunsReply& reply) const {
  for (const RunPtr& run : runs_.List()) {
    if (run->job() != name && run->model() != name) continue;
    v1::Run& added = *reply.add_runs() = *run;
    added.clear_source();
  }
}

HistoryChanges History::TakeChanges(absl::Time date, bool all) {
  HistoryChanges changes;
  changes.runs = runs_.TakeChanges(UnixSecondsOf(date), all);
  if (events_.Share() != taken_events_) {
    changes.events = taken_events_ = events_.Share();
  }
  return changes;
}

}  // namespace paramo
