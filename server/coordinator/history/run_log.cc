#include "server/coordinator/history/run_log.h"

#include <algorithm>
#include <utility>

#include "common/base/limits.h"
#include "paramo/v1/control.pb.h"

namespace paramo {
namespace {

// With points of about 50 bytes, the ended runs take 50 x 256 + 450 x 32
// points, which is 1.4 MB.
constexpr size_t kDetailedRuns = 50;
constexpr size_t kOldRunPoints = 32;
// A crash of the coordinator loses an eighth of a run's curves, and a minute at
// most. A long run then costs one write of 13 KB a minute.
constexpr double kUnsavedShare = 1.0 / 8;
constexpr double kUnsavedSecondsMax = 60;
constexpr double kAtOnce = 0;
constexpr char kModelJobSuffix[] = "-job";

// The progress of a worker that has named its run, preferably a live one.
const v1::WorkerProgress& FindNaming(const v1::JobReport& job) {
  const v1::WorkerProgress* found = &v1::WorkerProgress::default_instance();
  for (const v1::WorkerReport& worker : job.workers()) {
    const v1::WorkerProgress& progress = worker.progress();
    if (progress.model().empty() && progress.run_label().empty()) continue;
    if (worker.live()) return progress;
    found = &progress;
  }
  return *found;
}

bool HasStepped(const v1::JobReport& job) {
  return std::ranges::any_of(job.workers(), [](const v1::WorkerReport& worker) {
    return worker.progress().step_ms_p50() > 0 ||
           worker.progress().examples() > 0 || worker.progress().loss() != 0;
  });
}

// The totals lack the workers that this coordinator has not heard yet.
bool IsComplete(const v1::JobReport& job) {
  return std::ranges::none_of(job.workers(), &v1::WorkerReport::unconfirmed);
}

// Whether a worker continues the unfinished `run`. The label is not enough,
// because a later job can reuse the job's name and the label for another model.
bool IsResumedBy(const v1::Run& run, const v1::WorkerProgress& naming) {
  return run.state() != v1::Run::FINISHED && !run.label().empty() &&
         run.label() == naming.run_label() &&
         (run.model().empty() || run.model() == naming.model());
}

const std::string& OwnerOf(const v1::Run& run) {
  return run.model().empty() ? run.job() : run.model();
}

}  // namespace

void RunLog::Load(v1::Run run) {
  const uint64_t id = run.id();
  last_id_ = std::max(last_id_, id);
  runs_.insert_or_assign(id, RunRecorder(std::move(run)));
}

void RunLog::Observe(const v1::JobReport& job,
                     const std::vector<v1::RunMetric>& metrics,
                     HasModel has_model, double now) {
  RunRecorder* recorder = Select(job, !metrics.empty(), has_model, now);
  if (recorder == nullptr) return;
  if (IsComplete(job)) recorder->Observe(job, now);
  for (const v1::RunMetric& metric : metrics) recorder->AddMetric(metric, now);
  const RunPtr run = recorder->run();
  NoteChange(*run, now);
  if (run->state() != v1::Run::RUNNING) Trim();
}

void RunLog::InterruptExcept(const std::set<std::string>& jobs) {
  bool has_ended = false;
  for (auto& [id, recorder] : runs_) {
    const RunPtr run = recorder.run();
    if (run->state() != v1::Run::RUNNING || jobs.contains(run->job())) continue;
    recorder.Interrupt();
    due_[id] = kAtOnce;
    has_ended = true;
  }
  if (has_ended) Trim();
}

bool RunLog::ForgetJob(const std::string& job) {
  for (const RunPtr& run : List()) {
    if (run->job() == job && run->model().empty()) Forget(run->id());
  }
  return FindNewest(job) == nullptr;
}

std::set<std::string> RunLog::ForgetModels(HasModel has_model) {
  std::set<std::string> jobs;
  for (const RunPtr& run : List()) {
    if (run->model().empty() || has_model(run->model())) continue;
    jobs.insert(run->job());
    Forget(run->id());
  }
  return jobs;
}

void RunLog::RenameModel(const std::string& from, const std::string& to) {
  for (auto& [id, recorder] : runs_) {
    const RunPtr run = recorder.run();
    if (run->model() != from) continue;
    const bool is_own_job = run->job() == from + kModelJobSuffix;
    recorder.Rename(to, is_own_job ? to + kModelJobSuffix : run->job());
    due_[id] = kAtOnce;
  }
}

std::vector<RunPtr> RunLog::List() const {
  std::vector<RunPtr> runs;
  runs.reserve(runs_.size());
  for (const auto& [id, recorder] : runs_) runs.push_back(recorder.run());
  return runs;
}

std::map<uint64_t, RunPtr> RunLog::TakeChanges(double now, bool all) {
  std::map<uint64_t, RunPtr> changes;
  std::erase_if(due_, [&](const auto& entry) {
    const auto [id, due] = entry;
    // The second condition holds after the date has gone back.
    if (!all && now < due && due <= now + kUnsavedSecondsMax) return false;
    const auto found = runs_.find(id);
    changes[id] = found == runs_.end() ? nullptr : found->second.run();
    return true;
  });
  return changes;
}

RunRecorder* RunLog::FindNewest(const std::string& job) {
  for (auto entry = runs_.rbegin(); entry != runs_.rend(); ++entry) {
    if (entry->second.run()->job() == job) return &entry->second;
  }
  return nullptr;
}

// Returns the run that the report continues or begins, or null.
RunRecorder* RunLog::Select(const v1::JobReport& job, bool has_metrics,
                            HasModel has_model, double now) {
  if (!has_metrics && !HasStepped(job)) return nullptr;
  const v1::WorkerProgress& naming = FindNaming(job);
  const std::string& label = naming.run_label();
  RunRecorder* newest = FindNewest(job.spec().name());
  if (newest != nullptr && newest->IsFedBy(job) &&
      (label.empty() || label == newest->run()->label())) {
    return newest;
  }
  if (!IsComplete(job)) return nullptr;
  if (newest != nullptr && IsResumedBy(*newest->run(), naming)) {
    newest->Attach(job, /*previous=*/nullptr);
    return newest;
  }
  v1::Run run;
  run.set_id(++last_id_);
  run.set_job(job.spec().name());
  if (has_model(naming.model())) run.set_model(naming.model());
  run.set_label(label);
  run.set_started(now);
  RunRecorder& added = runs_.emplace(last_id_, std::move(run)).first->second;
  added.Attach(job, newest);
  if (newest != nullptr && newest->run()->state() == v1::Run::RUNNING) {
    newest->Interrupt();
    due_[newest->run()->id()] = kAtOnce;
    Trim();
  }
  return &added;
}

void RunLog::NoteChange(const v1::Run& run, double now) {
  if (run.state() != v1::Run::RUNNING) {
    due_[run.id()] = kAtOnce;
    return;
  }
  due_.try_emplace(run.id(), now + std::min(run.seconds() * kUnsavedShare,
                                            kUnsavedSecondsMax));
}

void RunLog::Forget(uint64_t id) {
  runs_.erase(id);
  due_[id] = kAtOnce;
}

// The model or job with the most runs loses its oldest, so that one team's
// sweep does not displace another team's daily runs.
void RunLog::Trim() {
  std::map<std::string, std::vector<uint64_t>> ended;  // newest first
  size_t count = 0;
  for (auto entry = runs_.rbegin(); entry != runs_.rend(); ++entry) {
    auto& [id, recorder] = *entry;
    const RunPtr run = recorder.run();
    if (run->state() == v1::Run::RUNNING) continue;
    ended[OwnerOf(*run)].push_back(id);
    if (++count > kDetailedRuns && recorder.ThinTo(kOldRunPoints)) {
      due_[id] = kAtOnce;
    }
  }
  for (; count > kEndedRunsMax; --count) {
    const auto most = std::ranges::max_element(ended, {}, [](const auto& one) {
      return std::pair(one.second.size(), ~one.second.back());
    });
    Forget(most->second.back());
    most->second.pop_back();
    if (most->second.empty()) ended.erase(most);
  }
}

}  // namespace paramo
