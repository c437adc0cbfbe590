#include "server/coordinator/history/history.h"

#include <algorithm>
#include <set>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/text/unicode.h"
#include "paramo/v1/control.pb.h"
#include "server/coordinator/history/job_facts.h"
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
  const RunPtr failed =
      runs_.Observe(job, metrics, has_model, UnixSecondsOf(date));
  if (failed != nullptr) events_.AddFailure(*failed, UnixSecondsOf(date));
  const v1::Run::State state = RunStateOf(job);
  if (state != v1::Run::RUNNING && state != v1::Run::INTERRUPTED) {
    ForgetStart(job.spec().name());
  }
}

void History::RecordEnd(const v1::WorkerHeartbeatRequest& request,
                        HasModel has_model, absl::Time date) {
  const v1::Listing& listing = request.listing();
  v1::JobReport job;
  job.set_is_listing(true);
  job.mutable_spec()->set_name(listing.name());
  if (listing.error().empty()) {
    job.mutable_state()->set_phase(v1::JOB_PHASE_DONE);
  } else if (listing.is_failure()) {
    job.set_error(Readable(listing.error(), kErrorBytesMax));
  }
  v1::WorkerProgress& naming = *job.add_workers()->mutable_progress();
  naming.set_model(request.progress().model());
  naming.set_run_label(request.progress().run_label());
  naming.set_begins_run(request.progress().begins_run());
  naming.set_run_id(request.progress().run_id());
  naming.set_reports_end(request.progress().reports_end());
  Record(job, {}, has_model, date);
}

void History::RecordStart(const v1::WorkerHeartbeatRequest& request) {
  if (starts_.size() >= kJobsMax) starts_.erase(starts_.begin());
  starts_[request.listing().name()] = {request.progress().model(),
                                       request.progress().run_label()};
}

bool History::StopStart(const std::string& job, HasModel has_model,
                        absl::Time date) {
  const auto start = starts_.extract(job);
  if (start.empty()) return false;
  v1::JobReport report;
  report.mutable_spec()->set_name(job);
  report.mutable_state()->set_phase(v1::JOB_PHASE_STOPPED);
  v1::WorkerProgress& naming = *report.add_workers()->mutable_progress();
  naming.set_model(start.mapped().model);
  naming.set_run_label(start.mapped().label);
  runs_.AddStoppedStart(report, has_model, UnixSecondsOf(date));
  return true;
}

void History::OnState(const v1::ClusterState& state, absl::Time date) {
  events_.Observe(state, UnixSecondsOf(date));
}

bool History::OnJobDeleted(const std::string& job) {
  runs_.Outdate(job);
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

void History::FillRuns(const v1::ListRunsRequest& request,
                       v1::ListRunsReply& reply) const {
  const std::string& name = request.name();
  if (request.only_newest()) {
    const RunPtr newest = runs_.FindNewest(name);
    if (newest == nullptr) return;
    v1::Run& added = *reply.add_runs() = *newest;
    added.clear_points();
    added.clear_metrics();
    return added.clear_source();
  }
  for (const RunPtr& run : runs_.List()) {
    if (run->job() != name && run->model() != name) continue;
    v1::Run& added = *reply.add_runs() = *run;
    added.clear_source();
  }
}

void History::FillReplacement(v1::JobReport& job) const {
  if (job.state().phase() != v1::JOB_PHASE_WAITING ||
      std::ranges::any_of(job.workers(), &v1::WorkerReport::live)) {
    return;
  }
  if (const RunPtr successor = runs_.FindSuccessor(job.state().id())) {
    job.set_replaced_by(successor->job());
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
