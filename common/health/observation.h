// What the health checks know about a cluster at one moment. The command line
// and the dashboard each collect it in their own way.
#pragma once

#include <cstdint>
#include <map>
#include <span>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"

namespace paramo {
namespace v1 {
class ClusterState;
class JobReport;
class ScheduleStatus;
class Server;
class StatsReply;
}  // namespace v1

namespace health {

// An activity of a process that keeps failing; see troubles.h.
struct Trouble {
  std::string activity{};
  std::string cause{};  // the latest; empty if the observer may not see it
  absl::Duration duration{};
  uint64_t count = 0;  // of failures
  bool affects_clients = false;
};

struct Process {
  enum Role { kServer, kCoordinator, kClient };

  Role role = kServer;
  std::string address;
  absl::Status status{};     // of the request for its metrics
  bool unreachable = false;  // a server that responds to no request at all
  // By name and labels, as in `paramo_refused_total{reason="checksum"}`.
  std::map<std::string, double> metrics{};
  std::vector<Trouble> troubles{};
  std::vector<uint32_t> served_shards{};  // as their primary
  uint64_t sessions_per_shard = 0;        // the most among those
};

void AddTroubles(const std::vector<Trouble>& troubles, v1::StatsReply& stats);

Process ProcessFromStats(Process::Role role, const std::string& address,
                         const v1::StatsReply& stats);

// NaN, which fails every comparison, if the process does not report it.
double MetricOf(const Process& process, const std::string& name);

// The metrics whose keys start with `prefix`, by what follows it up to the next
// quote. With the prefix `name{table="`, that is the table.
std::map<std::string, double> MetricsByLabel(const Process& process,
                                             const std::string& prefix);

// Null if the server is down or was not asked.
const Process* FindServer(std::span<const Process> processes,
                          const v1::Server& server);

// False for a standby, and for a leader whose store is lost or stale.
bool IsServingCoordinator(const Process& process);

// The key in Process::metrics of the time at which a TLS file expires.
std::string ExpiryMetric(const std::string& file);

// Of a model's versions, before its last publish.
struct RegistryUse {
  std::string model;
  uint64_t versions = 0;
  uint64_t bytes = 0;
};

struct Observation {
  const v1::ClusterState& state;
  absl::Time now;
  // The servers that are up, and the coordinators that the observer knows.
  std::vector<Process> processes{};
  // Empty if the observer may not list them.
  std::vector<const v1::ScheduleStatus*> schedules{};
  // The jobs and federations that the observer may see.
  std::vector<const v1::JobReport*> jobs{};
  std::vector<RegistryUse> registries{};  // as for `schedules`
};

}  // namespace health
}  // namespace paramo
