#include "common/health/room_check.h"

#include <algorithm>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/health/shard_health.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::health {
namespace {

std::string RoundedUpSize(uint64_t bytes) {
  const int shift = bytes >> 30 >= 10 ? 30 : 20;
  return absl::StrCat(((bytes - 1) >> shift) + 1,
                      shift == 30 ? " GiB" : " MiB");
}

Names ListLacks(const v1::ClusterState& state,
                uint64_t (v1::ServerRoom::*field)() const, const char* verb) {
  Names names;
  for (const v1::Server& server : state.servers()) {
    const uint64_t bytes = (server.room().*field)();
    if (bytes == 0) continue;
    names.push_back(
        absl::StrCat(NameServer(server), verb, RoundedUpSize(bytes)));
  }
  return names;
}

struct ObstacleText {
  v1::ServerRoom::Obstacle obstacle;
  const char* cause;  // the servers follow
  const char* remedy;
};

constexpr ObstacleText kObstacleTexts[] = {
    {v1::ServerRoom::MEMORY, "does not fit into the memory of ",
     "raise the --memory-limit of those servers, or add servers"},
    {v1::ServerRoom::DISK, "does not fit on the disk of ",
     "add disk space or servers"},
    {v1::ServerRoom::UNMEASURED_MEMORY, "waits for the upgrade of ",
     "upgrade the servers, so that they report the memory that their shards "
     "need"},
};

}  // namespace

Names ListLackingRoom(const v1::ClusterState& state) {
  return ListLacks(state, &v1::ServerRoom::lacking_bytes, " lacks ");
}

std::string DescribeGraces(const v1::ClusterState& state) {
  Names names;
  for (const v1::Server& server : state.servers()) {
    const bool is_back = IsUpAndReachable(server) &&
                         !server.room().disk_full() &&
                         server.sickness() == v1::SICKNESS_NONE;
    if (server.reserved_shards().empty() || !server.has_grace_left_ms() ||
        is_back) {
      continue;
    }
    names.push_back(absl::StrCat(NameServer(server), " for at least ",
                                 server.grace_left_ms() / 1000, " s more"));
  }
  return names.empty() ? "" : "the repair waits for " + JoinNames(names);
}

Finding ExplainSingleReplica(const v1::ClusterState& state) {
  std::string found = absl::StrCat(
      "the cluster has grown to ",
      std::ranges::count(state.servers(), false, &v1::Server::drained),
      " servers but keeps one replica, so the loss of any server loses rows");
  std::vector<std::string> remedies;
  for (const auto& [obstacle, cause, remedy] : kObstacleTexts) {
    Names names;
    for (const v1::Server& server : state.servers()) {
      if (server.room().second_replica_obstacle() != obstacle) continue;
      names.push_back(NameServer(server));
    }
    if (names.empty()) continue;
    absl::StrAppend(&found, "; a second replica ", cause, JoinNames(names));
    remedies.emplace_back(remedy);
  }
  if (remedies.empty()) {
    remedies.emplace_back(
        "the second replica follows once the servers are up and have disk "
        "space and memory for it");
  }
  remedies.emplace_back(
      "or restart the coordinator with --replicas 2 to force the second "
      "replica, or with --replicas 1 to do without");
  return Finding{"", Verdict::kCare, found, absl::StrJoin(remedies, "; ")};
}

// The coordinator publishes only problems.
Result CheckRoom(const Observation& seen) {
  Finding finding =
      Good("no replica would lack disk space after a server's loss");
  AddProblem(finding, Verdict::kCare, "replicas fit on no disk",
             ListLackingRoom(seen.state),
             "start any server that is down, add a server, enlarge these disks "
             "or delete rows; the copies then start by themselves");
  if (finding.verdict == Verdict::kGood) {
    AddProblem(finding, Verdict::kCare,
               "the cluster could not absorb the loss of a server",
               ListLacks(seen.state, &v1::ServerRoom::loss_lacking_bytes,
                         " would lack "),
               "add a server, enlarge these disks or delete rows; otherwise a "
               "failure leaves shards short of a replica");
  }
  // A single replica cannot be repaired, so it has no forecast.
  if (finding.verdict == Verdict::kGood &&
      (seen.state.replicas() == 1 ||
       !ReportsMetric(seen, "paramo_coordinator_loss_lacking_bytes"))) {
    return std::nullopt;
  }
  return finding;
}

}  // namespace paramo::health
