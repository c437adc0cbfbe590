#include "common/health/speed_checks.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <set>
#include <utility>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::health {
namespace {

// The factor keeps evenly high load quiet. The margins do that for noise, and
// for the difference between a local peer and one in another zone.
constexpr double kSlowFactor = 5;
constexpr double kRoundTripMarginSeconds = 0.02;
constexpr double kDiskMarginSeconds = 0.05;

struct Latency {
  const v1::Server* server;
  double seconds;
};
using Latencies = std::vector<Latency>;

// Leaves out the servers that are down, drained or have no measurement.
Latencies LatenciesOf(const v1::ClusterState& state,
                      absl::FunctionRef<double(const v1::Server&)> measure) {
  Latencies latencies;
  for (const v1::Server& server : state.servers()) {
    if (server.status() != v1::SERVER_STATUS_UP || server.drained()) continue;
    const double seconds = measure(server);
    if (seconds >= 0) latencies.push_back({&server, seconds});
  }
  return latencies;
}

// The median, the lower one of two, and NaN for fewer.
double TypicalSeconds(Latencies latencies) {
  const size_t count = latencies.size();
  if (count < 2) return NAN;
  std::ranges::sort(latencies, {}, &Latency::seconds);
  if (count == 2) return latencies[0].seconds;
  return (latencies[(count - 1) / 2].seconds + latencies[count / 2].seconds) /
         2;
}

// False if `typical` is NaN.
bool IsMuchSlower(double seconds, double typical, double margin) {
  return seconds > margin + kSlowFactor * typical;
}

std::string Comparison(double seconds, double typical) {
  return absl::StrFormat("%.0f ms against %.1f ms", 1e3 * seconds,
                         1e3 * typical);
}

// What the coordinator and this client have measured.
struct Probes {
  // NaN if the coordinator has not measured the server.
  double SecondsTo(const v1::Server& server) const {
    const auto found = coordinator.find(server.id());
    return found == coordinator.end() ? NAN : found->second;
  }

  bool are_comparable = false;
  std::map<uint32_t, std::string> slow;    // describes them, by server
  std::map<uint32_t, double> coordinator;  // seconds by server
};

// A server must also be much slower than its entry in `probes.coordinator`.
void AddSlowServers(const Latencies& all, const char* observer,
                    Probes& probes) {
  const double others = TypicalSeconds(all);
  if (std::isnan(others)) return;
  probes.are_comparable = true;
  for (const auto& [server, seconds] : all) {
    const double typical = std::fmax(others, probes.SecondsTo(*server));
    if (!IsMuchSlower(seconds, typical, kRoundTripMarginSeconds)) continue;
    probes.slow.try_emplace(
        server->id(),
        absl::StrCat(NameServer(*server), " takes ",
                     Comparison(seconds, typical), " from ", observer));
  }
}

// A client measures for only a moment, in which one busy server may stand out.
// So it is also compared with the leader's probes, if the leader takes any.
Probes CompareProbes(const Observation& seen) {
  const auto probes_of = [&](const Process& observer) {
    return LatenciesOf(seen.state, [&](const v1::Server& one) {
      return MetricOf(observer, ProbeMetric(one.id()));
    });
  };
  Probes probes;
  const auto leader =
      std::ranges::find_if(seen.processes, IsServingCoordinator);
  if (leader != seen.processes.end()) {
    const bool has_just_started =
        leader->metrics.contains("paramo_probe_seconds");
    if (has_just_started) return probes;
    const Latencies all = probes_of(*leader);
    AddSlowServers(all, "the coordinator", probes);
    for (const auto& [server, seconds] : all) {
      probes.coordinator[server->id()] = seconds;
    }
  }
  for (const Process& process : seen.processes) {
    if (process.role != Process::kClient) continue;
    AddSlowServers(probes_of(process), "this client", probes);
  }
  return probes;
}

}  // namespace

std::string ProbeMetric(uint32_t server) {
  return absl::StrCat("paramo_probe_seconds{server=\"", server, "\"}");
}

Result ServerSpeed(const Observation& seen) {
  const Probes probes = CompareProbes(seen);
  if (!probes.are_comparable) return std::nullopt;
  Names slow;
  for (const auto& [server, text] : probes.slow) slow.push_back(text);
  Finding finding = Good("none is much slower than its peers");
  AddProblem(finding, Verdict::kCare, "slow to answer", slow,
             "every step waits for the slowest server; check its network and "
             "processors, or move its shards with `paramo server drain`");
  return finding;
}

// A link must also be much slower than the probes of its target. They stand in
// for the other links in a cluster of two, and they rise with the target's
// load. The links of a slow server are left to ServerSpeed.
Result LinkSpeed(const Observation& seen) {
  const Probes probes = CompareProbes(seen);
  bool is_reported = false;
  std::set<std::pair<uint32_t, uint32_t>> named;
  Names slow;
  for (const v1::Server& from : seen.state.servers()) {
    const Process* process = FindServer(seen.processes, from);
    if (process == nullptr || from.drained() ||
        probes.slow.contains(from.id())) {
      continue;
    }
    Latencies links = LatenciesOf(seen.state, [&](const v1::Server& to) {
      return MetricOf(*process, absl::StrCat("paramo_link_seconds{server=\"",
                                             to.id(), "\"}"));
    });
    is_reported |= !links.empty();
    std::erase_if(links, [&](const Latency& link) {
      return probes.slow.contains(link.server->id());
    });
    const double others = TypicalSeconds(links);
    for (const auto& [to, seconds] : links) {
      const double typical = std::fmax(others, probes.SecondsTo(*to));
      if (IsMuchSlower(seconds, typical, kRoundTripMarginSeconds) &&
          named.insert(std::minmax({from.id(), to->id()})).second) {
        slow.push_back(absl::StrCat(NameServer(from), " to ", NameServer(*to),
                                    " takes ", Comparison(seconds, typical)));
      }
    }
  }
  if (!is_reported) return std::nullopt;
  Finding finding = Good("none is much slower than the others");
  AddProblem(finding, Verdict::kCare, "slow links", slow,
             "pushes wait for replicas behind these links; check the network "
             "and whether a rebuild fills it, or drain one of the servers");
  return finding;
}

Result DiskSpeed(const Observation& seen) {
  const Latencies disks = LatenciesOf(seen.state, [&](const v1::Server& one) {
    const Process* process = FindServer(seen.processes, one);
    return process == nullptr ? NAN : MetricOf(*process, "paramo_disk_seconds");
  });
  const double typical = TypicalSeconds(disks);
  if (std::isnan(typical)) return std::nullopt;
  Names slow;
  for (const auto& [server, seconds] : disks) {
    if (!IsMuchSlower(seconds, typical, kDiskMarginSeconds)) continue;
    slow.push_back(absl::StrCat(NameServer(*server), " takes ",
                                Comparison(seconds, typical)));
  }
  Finding finding = Good("none is much slower than the others");
  AddProblem(finding, Verdict::kCare, "slow to write or sync the log", slow,
             "check the disk for faults and other users, or move the server's "
             "shards with `paramo server drain`");
  return finding;
}

}  // namespace paramo::health
