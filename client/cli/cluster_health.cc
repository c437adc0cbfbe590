#include "client/cli/cluster_health.h"

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <set>
#include <utility>

#include "absl/time/clock.h"
#include "common/base/in_parallel.h"
#include "common/clock/clock.h"
#include "common/health/shard_service.h"
#include "common/health/speed_checks.h"
#include "common/tls/credentials.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo::cli {
namespace {

health::Process AskProcess(client::Control& control, health::Process::Role role,
                           const std::string& address, absl::Duration timeout) {
  const auto stats = control.Stats(address, timeout);
  if (stats.ok()) return health::ProcessFromStats(role, address, **stats);
  health::Process process = {role, address, stats.status()};
  if (role == health::Process::kServer) {
    // A busy server may be late with its metrics, but its state costs nothing.
    process.unreachable =
        !client::Control({address}, control.tls()).State(timeout).ok();
  }
  return process;
}

// Runs `call` for all items at once.
template <typename Item, typename Call>
auto CallEach(const std::vector<Item>& items, Call call) {
  std::vector<decltype(call(items[0]))> replies(items.size());
  const auto call_one = [&](size_t i) {
    replies[i] = call(items[i]);
    return absl::OkStatus();
  };
  InParallel(items.size(), call_one, items.size());
  return replies;
}

// Calls every server that is up, because a heartbeat does not show that clients
// can reach the address that the server advertises.
void AddServers(const v1::ClusterState& state,
                std::vector<health::Process>& targets) {
  for (const v1::Server& server : state.servers()) {
    if (server.status() != v1::SERVER_STATUS_UP) continue;
    targets.push_back({health::Process::kServer, server.address()});
  }
}

void AddCoordinators(const client::Control& control,
                     const v1::ClusterState& state,
                     std::vector<health::Process>& targets) {
  std::set<std::string> known;
  for (const v1::Server& server : state.servers()) {
    known.insert(server.address());
  }
  for (const std::string& address : control.addresses()) {
    if (!known.insert(address).second) continue;
    targets.push_back({health::Process::kCoordinator, address});
  }
}

std::vector<health::Process> AskProcesses(
    client::Control& control, const std::vector<health::Process>& targets,
    absl::Duration timeout) {
  std::vector<health::Process> processes =
      CallEach(targets, [&](const health::Process& target) {
        return AskProcess(control, target.role, target.address, timeout);
      });
  std::erase_if(processes, [](const health::Process& process) {
    const bool is_alias_of_server =
        process.role == health::Process::kCoordinator && process.status.ok() &&
        !process.metrics.contains("paramo_coordinator_leading");
    return is_alias_of_server;
  });
  return processes;
}

// Returns the fastest of several round trips, so that a pause of either process
// does not count. A server that seems slow is measured for a whole second.
// Returns NaN if a ping fails or there is no time for all of them.
double MeasureRoundTrip(client::Control& control, const std::string& address,
                        absl::Duration timeout) {
  constexpr int kPings = 5;
  constexpr absl::Duration kNearby = absl::Milliseconds(2);
  constexpr absl::Duration kSuspicious = absl::Milliseconds(20);
  const SteadyClock clock;
  const absl::Duration start = clock.Now();
  absl::Duration fastest = absl::InfiniteDuration();
  for (int i = 0; fastest > kNearby; ++i) {
    const absl::Duration spent = clock.Now() - start;
    const bool had_time = spent > std::min(absl::Seconds(1), timeout / 2);
    if (i >= kPings && (fastest < kSuspicious || had_time)) break;
    if (!control.Ping(address, timeout - spent).ok()) return NAN;
    fastest = std::min(fastest, clock.Now() - start - spent);
  }
  return absl::ToDoubleSeconds(fastest);
}

// Measures the servers that have answered, whose connections are therefore
// open.
void AddRoundTrips(client::Control& control, const health::Observation& seen,
                   absl::Duration timeout, health::Process& client) {
  std::vector<const v1::Server*> servers;
  for (const v1::Server& server : seen.state.servers()) {
    const health::Process* asked = health::FindServer(seen.processes, server);
    if (asked != nullptr && asked->status.ok()) servers.push_back(&server);
  }
  const std::vector<double> seconds =
      CallEach(servers, [&](const v1::Server* server) {
        return MeasureRoundTrip(control, server->address(), timeout);
      });
  for (size_t i = 0; i < servers.size(); ++i) {
    client.metrics[health::ProbeMetric(servers[i]->id())] = seconds[i];
  }
}

void AddExpiries(const tls::Material& material, health::Process& client) {
  client.metrics[health::ExpiryMetric("tls.crt")] =
      static_cast<double>(absl::ToUnixSeconds(material.expiry));
  client.metrics[health::ExpiryMetric("ca.crt")] =
      static_cast<double>(absl::ToUnixSeconds(material.ca_expiry));
}

// Asks only as an admin, because the coordinator refuses and logs other roles.
v1::ListSchedulesReply TryListSchedules(
    client::Control& control, const std::vector<health::Process>& processes,
    absl::Duration timeout) {
  const tls::CredentialsPtr& credentials = control.tls();
  if (credentials && credentials->Current()->identity.role != tls::kAdmin) {
    return {};
  }
  for (const health::Process& process : processes) {
    if (!health::IsServingCoordinator(process)) continue;
    const auto list = control.ListSchedules(timeout);
    if (list.ok()) return **list;
    break;
  }
  return {};
}

// The coordinator leaves out the jobs that are outside a certificate's prefix.
v1::ListJobsReply TryListJobs(client::Control& control,
                              const std::vector<health::Process>& processes,
                              absl::Duration timeout) {
  const tls::CredentialsPtr& credentials = control.tls();
  const bool is_refused =
      credentials &&
      (credentials->Current()->identity.role & (tls::kNode | tls::kSite)) != 0;
  if (is_refused ||
      std::ranges::none_of(processes, health::IsServingCoordinator)) {
    return {};
  }
  const auto list = control.ListRecentJobs(/*finished_max=*/0, timeout);
  return list.ok() ? **list : v1::ListJobsReply();
}

}  // namespace

ClusterHealth FetchHealth(client::Control& control,
                          const v1::ClusterState& state,
                          absl::Duration timeout) {
  std::vector<health::Process> targets;
  AddServers(state, targets);
  AddCoordinators(control, state, targets);
  health::Observation seen = {state, absl::Now(),
                              AskProcesses(control, targets, timeout)};
  health::Process self = {health::Process::kClient, "this client"};
  AddRoundTrips(control, seen, timeout, self);
  if (control.tls() != nullptr) AddExpiries(*control.tls()->Current(), self);
  seen.processes.push_back(std::move(self));
  const v1::ListSchedulesReply list =
      TryListSchedules(control, seen.processes, timeout);
  for (const auto& status : list.schedules()) seen.schedules.push_back(&status);
  for (const v1::VersionUsage& use : list.version_usage()) {
    seen.registries.push_back(
        {use.model(), use.versions(), use.registry_bytes()});
  }
  const v1::ListJobsReply jobs = TryListJobs(control, seen.processes, timeout);
  for (const auto& job : jobs.jobs()) seen.jobs.push_back(&job);
  for (const auto& job : jobs.federations()) seen.jobs.push_back(&job);
  std::vector<health::Finding> findings = health::RunChecks(seen);
  return {std::move(seen.processes), std::move(findings)};
}

std::vector<health::Process> FetchWitnesses(client::Control& control,
                                            const v1::ClusterState& state) {
  std::vector<health::Process> targets;
  AddCoordinators(control, state, targets);
  std::vector<health::Process> witnesses =
      AskProcesses(control, std::exchange(targets, {}), kStatsTime);
  if (health::IsInDoubt(state, witnesses)) AddServers(state, targets);
  for (health::Process& server : AskProcesses(control, targets, kStatsTime)) {
    witnesses.push_back(std::move(server));
  }
  return witnesses;
}

std::vector<health::Process> FetchServers(client::Control& control,
                                          const v1::ClusterState& state) {
  std::vector<health::Process> targets;
  AddServers(state, targets);
  return AskProcesses(control, targets, kStatsTime);
}

std::string NoLeaderText(const std::vector<health::Process>& processes) {
  const bool is_named = std::ranges::contains(
      processes, health::Process::kCoordinator, &health::Process::role);
  if (!is_named ||
      std::ranges::any_of(processes, health::IsServingCoordinator)) {
    return "";
  }
  return "no coordinator leads among those in --address; this is the last "
         "state that a server has\n";
}

Records FindingRecords(const std::vector<health::Finding>& findings) {
  Records records({"check", "verdict", "found", "advice"});
  for (const health::Finding& finding : findings) {
    // The checks limit the names and causes that they quote.
    Cell found(finding.found);
    Cell advice(finding.advice);
    found.bytes_max = advice.bytes_max = SIZE_MAX;
    records.Add(
        {finding.what, health::VerdictName(finding.verdict), found, advice});
  }
  return records;
}

}  // namespace paramo::cli
