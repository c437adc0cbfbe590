#include "server/coordinator/monitor/job_selection.h"

#include <algorithm>
#include <set>
#include <tuple>

#include "paramo/v1/monitor.pb.h"

namespace paramo {
namespace {

constexpr size_t kRunsListed = 50;
constexpr size_t kRunsDrawn = 8;  // more colours are hard to tell apart

std::string ChooseJobName(const std::string& wanted,
                          const std::vector<RunPtr>& runs,
                          const v1::Overview& overview) {
  std::string name;
  // Being wanted counts most, then having live workers, then being new.
  std::tuple<bool, bool, uint64_t, uint32_t> best;
  const auto consider = [&](const std::string& job, const auto& rank) {
    if (!name.empty() && rank <= best) return;
    name = job;
    best = rank;
  };
  for (const v1::JobReport& job : overview.jobs()) {
    const std::string& own = job.spec().name();
    const bool is_live =
        std::ranges::any_of(job.workers(), &v1::WorkerReport::live);
    consider(own,
             std::tuple(own == wanted, is_live, uint64_t{0}, job.state().id()));
  }
  for (const RunPtr& run : runs) {
    const bool is_wanted =
        !wanted.empty() && (run->job() == wanted || run->model() == wanted);
    consider(run->job(), std::tuple(is_wanted, run->state() == v1::Run::RUNNING,
                                    run->id(), uint32_t{0}));
  }
  return name;
}

std::vector<RunPtr> FindRelatedRuns(const std::string& job,
                                    const std::vector<RunPtr>& runs) {
  std::string model;
  for (const RunPtr& run : runs) {
    if (run->job() == job) model = run->model();
  }
  std::vector<RunPtr> related;
  for (const RunPtr& run : runs) {
    if (run->job() == job || (!model.empty() && run->model() == model)) {
      related.push_back(run);
    }
  }
  return related;
}

}  // namespace

void SelectJob(const std::string& wanted, const std::vector<RunPtr>& runs,
               v1::Overview& overview) {
  const std::string name = ChooseJobName(wanted, runs, overview);
  overview.set_selected(name);
  std::set<std::string> past;
  for (const RunPtr& run : runs) past.insert(run->job());
  for (const v1::JobReport& job : overview.jobs()) {
    past.erase(job.spec().name());
    // A listing follows the job of its name, and hides it.
    if (job.spec().name() == name) *overview.mutable_job() = job;
  }
  overview.mutable_past_jobs()->Add(past.begin(), past.end());

  const std::vector<RunPtr> related = FindRelatedRuns(name, runs);
  for (size_t i = 0; i < related.size(); ++i) {
    const size_t age = related.size() - 1 - i;
    if (age >= kRunsListed) continue;
    v1::Run& run = *overview.add_runs() = *related[i];
    run.clear_source();
    if (run.job() == name) *overview.mutable_history() = run.points();
    if (age >= kRunsDrawn) run.clear_points();
  }
}

}  // namespace paramo
