#include "server/coordinator/history/run_log.h"

#include <algorithm>
#include <utility>

#include "common/base/limits.h"
#include "paramo/v1/control.pb.h"
#include "server/coordinator/history/job_facts.h"
#include "server/coordinator/history/run_guesses.h"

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

bool IsOpen(const v1::Run& run) {
  return run.state() == v1::Run::RUNNING || run.state() == v1::Run::INTERRUPTED;
}

bool HasEndedBeforeFirstStep(const v1::Run& run) {
  return !IsOpen(run) && run.source().job() == 0;
}

bool HaveRunIds(const v1::Run& run, const v1::JobReport& job) {
  return run.run_id() != 0 && FindNaming(job).run_id() != 0;
}

// Whether the job has given the run's last sample, and still trains that run.
bool IsGoingOn(const RunRecorder& recorder, const v1::JobReport& job) {
  const v1::Run& run = *recorder.run();
  if (!recorder.IsFedBy(job)) return false;
  return HaveRunIds(run, job) ? run.run_id() == FindNaming(job).run_id()
                              : SeemsToGoOn(run, job);
}

// Whether another job or listing continues the unfinished `run`.
bool IsResumedBy(const v1::Run& run, const v1::JobReport& job) {
  if (!HaveRunIds(run, job)) return SeemsToResume(run, job);
  return run.state() != v1::Run::FINISHED &&
         run.run_id() == FindNaming(job).run_id();
}

// Whether `job`, which has failed without a step, repeats the failure of `run`.
bool IsSameFailure(const v1::Run& run, const v1::JobReport& job, double now) {
  if (!HaveRunIds(run, job)) return SeemsSameFailure(run, job, now);
  return run.state() == v1::Run::FAILED &&
         run.run_id() == FindNaming(job).run_id();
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

RunPtr RunLog::Observe(const v1::JobReport& job,
                       const std::vector<v1::RunMetric>& metrics,
                       HasModel has_model, double now) {
  const bool has_trained = !metrics.empty() || HasStepped(job);
  RunRecorder* recorder = has_trained ? SelectForTraining(job, has_model, now)
                                      : SelectForEnd(job, has_model, now);
  if (recorder == nullptr) {
    if (RunStateOf(job) == v1::Run::RUNNING) Outdate(job.spec().name());
    return nullptr;
  }
  const std::string known_error = recorder->run()->error();
  if (!has_trained) {
    recorder->End(job, now);
  } else if (IsComplete(job)) {
    recorder->Observe(job, now);
  }
  for (const v1::RunMetric& metric : metrics) recorder->AddMetric(metric, now);
  RunPtr run = recorder->run();
  NoteChange(*run, now);
  if (run->state() != v1::Run::RUNNING) Trim();
  const bool is_news = !run->error().empty() && run->error() != known_error;
  return is_news ? run : nullptr;
}

void RunLog::AddStoppedStart(const v1::JobReport& job, HasModel has_model,
                             double now) {
  if (RunRecorder* last = FindLastTrained(job.spec().name())) {
    InterruptIfRunning(*last);
  }
  RunRecorder& added = Begin(job, has_model, now);
  added.End(job, now);
  NoteChange(*added.run(), now);
  Trim();
}

void RunLog::Outdate(const std::string& job) {
  const RunPtr run = FindNewest(job);
  if (run == nullptr || run->state() == v1::Run::RUNNING ||
      run->is_outdated()) {
    return;
  }
  runs_.at(run->id()).Outdate();
  due_[run->id()] = kAtOnce;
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

RunPtr RunLog::FindNewest(const std::string& job) const {
  for (auto entry = runs_.rbegin(); entry != runs_.rend(); ++entry) {
    if (entry->second.run()->job() == job) return entry->second.run();
  }
  return nullptr;
}

RunPtr RunLog::FindSuccessor(uint32_t job) const {
  RunPtr own;
  for (const auto& [id, recorder] : runs_) {
    RunPtr run = recorder.run();
    if (run->source().first_job() == 0) continue;
    if (run->source().job() == job) {
      own = run;
    } else if (own != nullptr && run->model() == OwnerOf(*own)) {
      return run;
    }
  }
  return nullptr;
}

RunRecorder* RunLog::FindLastTrained(const std::string& job) {
  for (auto entry = runs_.rbegin(); entry != runs_.rend(); ++entry) {
    const RunPtr run = entry->second.run();
    if (run->job() == job && !HasEndedBeforeFirstStep(*run))
      return &entry->second;
  }
  return nullptr;
}

// Returns the run that the report continues or begins, or null if that is not
// known yet.
RunRecorder* RunLog::SelectForTraining(const v1::JobReport& job,
                                       HasModel has_model, double now) {
  RunRecorder* last = FindLastTrained(job.spec().name());
  if (last != nullptr && IsGoingOn(*last, job)) return &Continue(*last);
  if (!IsComplete(job)) return nullptr;
  if (last != nullptr && IsResumedBy(*last->run(), job)) {
    last->Attach(job, /*previous=*/nullptr);
    return &Continue(*last);
  }
  RunRecorder& added = Begin(job, has_model, now);
  added.Attach(job, last);
  if (last != nullptr) InterruptIfRunning(*last);
  return &added;
}

// Returns the run that ends with the report of workers that took no step, or
// null.
RunRecorder* RunLog::SelectForEnd(const v1::JobReport& job, HasModel has_model,
                                  double now) {
  const v1::Run::State state = RunStateOf(job);
  if (state != v1::Run::FINISHED && state != v1::Run::FAILED) return nullptr;
  RunRecorder* last = FindLastTrained(job.spec().name());
  if (last != nullptr &&
      (IsGoingOn(*last, job) || IsResumedBy(*last->run(), job))) {
    return &Continue(*last);
  }
  const RunPtr newest = FindNewest(job.spec().name());
  if (state == v1::Run::FINISHED) {  // as a script that only evaluates
    if (newest != nullptr && newest->state() == state) {
      return &runs_.at(newest->id());
    }
    // The repeat of a promoted day must end a wait, unless a later day is open.
    const bool is_open = newest != nullptr && IsOpen(*newest);
    if (!FindNaming(job).reports_end() || is_open) return nullptr;
  } else if (newest != nullptr && IsSameFailure(*newest, job, now)) {
    return &runs_.at(newest->id());
  }
  if (last != nullptr) InterruptIfRunning(*last);
  return &Begin(job, has_model, now);
}

RunRecorder& RunLog::Begin(const v1::JobReport& job, HasModel has_model,
                           double now) {
  const v1::WorkerProgress& naming = FindNaming(job);
  v1::Run run;
  run.set_id(++last_id_);
  run.set_job(job.spec().name());
  if (has_model(naming.model())) run.set_model(naming.model());
  run.set_label(naming.run_label());
  run.set_run_id(naming.run_id());
  run.set_started(now);
  return runs_.emplace(last_id_, std::move(run)).first->second;
}

// Makes the run the newest of its job again (invariant 4).
RunRecorder& RunLog::Continue(RunRecorder& recorder) {
  const RunPtr run = recorder.run();
  for (RunPtr newest; (newest = FindNewest(run->job())) != run;) {
    Forget(newest->id());
  }
  return recorder;
}

void RunLog::InterruptIfRunning(RunRecorder& recorder) {
  if (recorder.run()->state() != v1::Run::RUNNING) return;
  recorder.Interrupt();
  due_[recorder.run()->id()] = kAtOnce;
  Trim();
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
