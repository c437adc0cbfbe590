#include "client/core/job/run_notes.h"

#include <cmath>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/text/unicode.h"
#include "paramo/v1/control.pb.h"

namespace paramo::client {
namespace {

Status CheckNoteText(const char* what, const std::string& text,
                     size_t bytes_max) {
  if (text.size() <= bytes_max && IsUtf8(text)) return {};
  return {Code::kInvalidArgument,
          absl::StrCat(what, " ", Quoted(text), " must be UTF-8 of at most ",
                       bytes_max, " bytes")};
}

}  // namespace

Status RunNotes::Name(const RunName& name) {
  Status status =
      CheckNoteText("the model's name", name.model, kTableNameBytesMax);
  if (status.ok()) {
    status = CheckNoteText("the run's label", name.label, kRunLabelBytesMax);
  }
  if (status.ok()) name_ = name;
  return status;
}

Status RunNotes::AddMetric(const std::string& name, double value,
                           std::optional<double> epoch, uint64_t step) {
  if (name.empty()) return {Code::kInvalidArgument, "a metric needs a name"};
  Status status = CheckNoteText("the metric's name", name, kMetricNameBytesMax);
  if (!status.ok() || !std::isfinite(value)) return status;
  if (metrics_.size() == kRunMetricsMax) metrics_.pop_front();
  if (std::exchange(last_step_, step) != step) counts_at_step_.clear();
  metrics_.push_back(
      {++count_, name, value, epoch, step, counts_at_step_[name]++});
  return status;
}

void RunNotes::TakeMetricOf(const WorkerProgress& progress, uint64_t step) {
  if (progress.metric_name.empty() ||
      std::exchange(taken_epoch_, progress.metric_epoch) ==
          progress.metric_epoch) {
    return;
  }
  // The coordinator refuses the heartbeat itself if the name is invalid.
  (void)AddMetric(progress.metric_name, progress.metric, progress.metric_epoch,
                  step);
}

uint64_t RunNotes::Fill(v1::WorkerHeartbeatRequest& request) const {
  request.mutable_progress()->set_model(name_.model);
  request.mutable_progress()->set_run_label(name_.label);
  request.mutable_progress()->set_begins_run(name_.begins_run);
  request.mutable_progress()->set_run_id(name_.id);
  request.mutable_progress()->set_reports_end(name_.reports_end);
  for (const Metric& metric : metrics_) {
    v1::RunMetric& sent = *request.add_metrics();
    sent.set_name(metric.name);
    sent.set_value(metric.value);
    sent.set_worker_step(metric.step);
    sent.set_repetition(metric.repetition);
    if (metric.epoch) sent.set_epoch(*metric.epoch);
  }
  return count_;
}

void RunNotes::Acknowledge(uint64_t count) {
  while (!metrics_.empty() && metrics_.front().number <= count) {
    metrics_.pop_front();
  }
}

}  // namespace paramo::client
