#include "server/coordinator/dashboard/health_json.h"

#include <utility>

#include "absl/time/clock.h"
#include "common/config/json.h"
#include "common/health/checks.h"
#include "common/health/shard_service.h"
#include "paramo/v1/monitor.pb.h"

namespace paramo {

health::Process DescribeThisCoordinator(const MetricsRegistry& metrics,
                                        std::vector<health::Trouble> troubles) {
  health::Process self = {health::Process::kCoordinator, "this coordinator"};
  for (const MetricSample& sample : metrics.Collect()) {
    self.metrics[sample.name + sample.labels] = sample.value;
  }
  self.troubles = std::move(troubles);
  return self;
}

void CorrectOverview(const std::vector<health::Process>& processes,
                     v1::Overview& overview) {
  using enum health::ShardService;
  int shard = 0;
  for (const auto service :
       health::ObserveShards(overview.state(), processes)) {
    if (service == kNoAnswer || service == kWaiting) {
      overview.set_shard_health(shard, v1::SHARD_HEALTH_NO_PRIMARY);
    } else if (service == kPullsOnly) {
      overview.set_shard_health(shard, v1::SHARD_HEALTH_READ_ONLY);
    }
    ++shard;
  }
  for (v1::Server& server : *overview.mutable_state()->mutable_servers()) {
    const health::Process* process = health::FindServer(processes, server);
    if (process != nullptr && !process->status.ok()) {
      server.set_out_of_reach(true);
    }
  }
}

std::string ComputeHealthJson(const v1::Overview& overview,
                              std::vector<health::Process> processes) {
  health::Observation seen = {overview.state(), absl::Now(),
                              std::move(processes)};
  for (const v1::ScheduleStatus& status : overview.schedules()) {
    seen.schedules.push_back(&status);
  }
  for (const auto& store : overview.snapshots().version_stores()) {
    seen.registries.push_back(
        {store.model(), store.versions(), store.registry_bytes()});
  }
  for (const v1::JobReport& job : overview.jobs()) seen.jobs.push_back(&job);
  const auto problems = health::Problems(health::RunChecks(seen));
  JsonValue list = JsonValue::Array();
  for (const health::Finding& problem : problems) {
    list.Append(
        JsonValue::Object({{"check", problem.what},
                           {"verdict", health::VerdictName(problem.verdict)},
                           {"found", problem.found},
                           {"advice", problem.advice}}));
  }
  const auto verdict = health::VerdictName(health::WorstVerdict(problems));
  return JsonValue::Object({{"verdict", verdict}, {"problems", list}}).Dump();
}

}  // namespace paramo
