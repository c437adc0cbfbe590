#include "common/health/observation.h"

#include <algorithm>
#include <cmath>
#include <functional>
#include <span>

#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::health {
namespace {

// A protobuf string must be valid UTF-8, and a cause may be cut anywhere.
std::string ToAscii(std::string text) {
  std::ranges::replace_if(text, std::not_fn(absl::ascii_isprint), '?');
  return text;
}

}  // namespace

void AddTroubles(const std::vector<Trouble>& troubles, v1::StatsReply& stats) {
  for (const Trouble& trouble : troubles) {
    v1::Trouble& out = *stats.add_troubles();
    out.set_activity(trouble.activity);
    out.set_cause(ToAscii(trouble.cause));
    out.set_seconds(absl::ToDoubleSeconds(trouble.duration));
    out.set_count(trouble.count);
    out.set_affects_clients(trouble.affects_clients);
  }
}

Process ProcessFromStats(Process::Role role, const std::string& address,
                         const v1::StatsReply& stats) {
  Process process = {role, address};
  for (const v1::Metric& metric : stats.metrics()) {
    if (metric.name().ends_with("_bucket")) continue;  // many, and never read
    process.metrics[metric.name() + metric.labels()] = metric.value();
  }
  for (const v1::Trouble& trouble : stats.troubles()) {
    process.troubles.push_back({trouble.activity(), trouble.cause(),
                                absl::Seconds(trouble.seconds()),
                                trouble.count(), trouble.affects_clients()});
  }
  for (const v1::ShardStats& shard : stats.shards()) {
    process.served_shards.push_back(shard.shard());
    process.sessions_per_shard =
        std::max(process.sessions_per_shard, shard.sessions());
  }
  return process;
}

double MetricOf(const Process& process, const std::string& name) {
  const auto found = process.metrics.find(name);
  return found == process.metrics.end() ? NAN : found->second;
}

std::map<std::string, double> MetricsByLabel(const Process& process,
                                             const std::string& prefix) {
  std::map<std::string, double> values;
  for (auto metric = process.metrics.lower_bound(prefix);
       metric != process.metrics.end() && metric->first.starts_with(prefix);
       ++metric) {
    const std::string rest = metric->first.substr(prefix.size());
    values[rest.substr(0, rest.find('"'))] = metric->second;
  }
  return values;
}

const Process* FindServer(std::span<const Process> processes,
                          const v1::Server& server) {
  if (server.status() != v1::SERVER_STATUS_UP) return nullptr;
  const auto found =
      std::ranges::find(processes, server.address(), &Process::address);
  return found == processes.end() ? nullptr : &*found;
}

bool IsServingCoordinator(const Process& process) {
  return MetricOf(process, "paramo_coordinator_state_version") > 0;
}

std::string ExpiryMetric(const std::string& file) {
  return absl::StrCat("paramo_tls_certificate_expiry_timestamp_seconds{file=\"",
                      file, "\"}");
}

}  // namespace paramo::health
