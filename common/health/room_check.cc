#include "common/health/room_check.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::health {
namespace {

std::string RoundedUpSize(uint64_t bytes) {
  const int shift = bytes >> 30 >= 10 ? 30 : 20;
  return absl::StrCat(((bytes - 1) >> shift) + 1,
                      shift == 30 ? " GiB" : " MiB");
}

}  // namespace

Names ListLackingRoom(const v1::ClusterState& state) {
  Names names;
  for (const v1::Server& server : state.servers()) {
    const uint64_t bytes = server.room().lacking_bytes();
    if (bytes == 0) continue;
    names.push_back(
        absl::StrCat(NameServer(server), " lacks ", RoundedUpSize(bytes)));
  }
  return names;
}

std::string DescribeGraces(const v1::ClusterState& state) {
  Names names;
  for (const v1::Server& server : state.servers()) {
    if (server.reserved_shards().empty() || !server.has_grace_left_ms() ||
        server.status() == v1::SERVER_STATUS_UP) {
      continue;
    }
    names.push_back(absl::StrCat(NameServer(server), " for at least ",
                                 server.grace_left_ms() / 1000, " s more"));
  }
  return names.empty() ? "" : "the repair waits for " + JoinNames(names);
}

// The coordinator publishes only problems, and an earlier release none at all.
Result CheckRoom(const Observation& seen) {
  Finding finding =
      Good("no replica would lack disk space after a server's loss");
  AddProblem(finding, Verdict::kCare, "replicas fit on no disk",
             ListLackingRoom(seen.state),
             "start any server that is down, add a server, enlarge these disks "
             "or delete rows; the copies then start by themselves");
  const auto loss_of = [](const v1::Server& server) {
    return server.room().loss_lacking_bytes();
  };
  const auto& servers = seen.state.servers();
  const auto worst = std::ranges::max_element(servers, {}, loss_of);
  if (finding.verdict == Verdict::kGood && worst != servers.end() &&
      loss_of(*worst) > 0) {
    AddProblem(finding, Verdict::kCare,
               "the cluster could not absorb the loss of a server",
               {absl::StrCat("without ", NameServer(*worst),
                             ", the other disks would together lack ",
                             RoundedUpSize(loss_of(*worst)))},
               "add a server, enlarge the disks or delete rows; otherwise a "
               "failure leaves shards short of a replica");
  }
  if (finding.verdict == Verdict::kGood &&
      !ReportsMetric(seen, "paramo_coordinator_loss_lacking_bytes")) {
    return std::nullopt;
  }
  return finding;
}

}  // namespace paramo::health
