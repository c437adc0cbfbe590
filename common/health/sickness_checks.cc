#include "common/health/sickness_checks.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::health {
namespace {

// Both ends of a link list it, and the one with the lower id names it.
Names NameBrokenLinks(const v1::ClusterState& state) {
  Names links;
  for (const v1::Server& server : state.servers()) {
    for (const uint32_t id : server.broken_links()) {
      const auto peer = std::ranges::find(state.servers(), id, &v1::Server::id);
      if (id < server.id() || peer == state.servers().end()) continue;
      links.push_back(
          absl::StrCat(NameServer(server), " and ", NameServer(*peer)));
    }
  }
  return links;
}

}  // namespace

const char* SicknessName(const v1::Server& server) {
  if (server.status() != v1::SERVER_STATUS_UP) return nullptr;
  switch (server.sickness()) {
    case v1::SICKNESS_NONE:
      return nullptr;
    case v1::SICKNESS_ISOLATED:
      return "isolated";
    case v1::SICKNESS_UNREACHED:
      return "unreached";
    default:
      return "stalled";
  }
}

size_t CountSickServers(const v1::ClusterState& state) {
  return std::ranges::count_if(state.servers(), [](const v1::Server& server) {
    return SicknessName(server) != nullptr;
  });
}

size_t CountBrokenLinks(const v1::ClusterState& state) {
  return NameBrokenLinks(state).size();
}

// Shards that a sick server still leads are the subject of the shards check.
Result ServerProgress(const Observation& seen) {
  constexpr size_t kSicknessBytesMax = 512;
  if (!ReportsMetric(seen, "paramo_coordinator_servers_sick") &&
      CountSickServers(seen.state) == 0) {
    return std::nullopt;
  }
  Names sick;
  bool are_full = true;
  for (const v1::Server& server : seen.state.servers()) {
    const char* sickness = SicknessName(server);
    if (sickness == nullptr) continue;
    are_full &= server.room().disk_full();
    sick.push_back(absl::StrCat(NameServer(server), " is ", sickness));
    if (server.sickness_cause().empty()) continue;
    absl::StrAppend(&sick.back(), " (",
                    Printable(server.sickness_cause(), kSicknessBytesMax), ")");
  }
  Finding finding = Good("none is stalled");
  AddProblem(finding, Verdict::kCare, "up but without progress", sick,
             are_full
                 ? "its disk is full; make room or add a server"
                 : "healthy backups take over its shards; check its disk and "
                   "network, and restart it, or drain and stop it");
  return finding;
}

Result BrokenLinks(const Observation& seen) {
  const Names links = NameBrokenLinks(seen.state);
  if (links.empty() &&
      !ReportsMetric(seen, "paramo_coordinator_links_broken")) {
    return std::nullopt;
  }
  Finding finding = Good("none is broken");
  AddProblem(finding, Verdict::kCare, "no replication between", links,
             "check the route and any firewall between them, in both "
             "directions");
  return finding;
}

}  // namespace paramo::health
