#include "common/health/recovery_checks.h"

#include <algorithm>
#include <map>
#include <set>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/health/shard_health.h"
#include "common/routing/losses.h"
#include "paramo/v1/monitor.pb.h"

namespace paramo::health {
namespace {

constexpr char kRecoverAdvice[] =
    "`paramo cluster recover` shows what each table may lose, and recovers "
    "with --yes-lose-data";

// What has become of the in-sync replicas of an offline shard.
struct FormerReplicas {
  bool has_missing = false;
  bool has_complete_log = false;
  Names replaced;
  Names outdated;
  Names unproven;
};

FormerReplicas SurveyFormerReplicas(const v1::ClusterState& state,
                                    const v1::Shard& shard) {
  FormerReplicas former;
  for (const v1::Replica& replica : shard.in_sync()) {
    const v1::Server& server = ServerOrDefault(state, replica.server());
    const v1::FormerIncarnation* proof = FindProof(server, shard);
    if (server.replaced_by() != 0) {
      former.replaced.push_back(NameServer(server));
    } else if (!IsUpAndReachable(server)) {
      former.has_missing = true;
    } else if (IsOutdated(shard, server.id())) {
      former.outdated.push_back(NameServer(server));
    } else if (proof == nullptr) {
      former.unproven.push_back(NameServer(server));
    } else if (proof->kept() == v1::FormerIncarnation::LOGGED) {
      former.has_complete_log = true;
    }
  }
  return former;
}

// A coordinator of an earlier release records neither losses nor conflicts.
Result GoodIfRecorded(const Observation& seen, const char* found) {
  if (!ReportsMetric(seen, "paramo_coordinator_losses")) return std::nullopt;
  return Good(found);
}

}  // namespace

std::optional<OutageCause> ExplainOutage(const v1::ClusterState& state,
                                         const v1::Shard& shard) {
  const FormerReplicas former = SurveyFormerReplicas(state, shard);
  if (former.has_missing) return std::nullopt;
  if (!former.replaced.empty()) {
    return OutageCause{
        "new, empty data directories have replaced " +
            JoinNames(former.replaced),
        "check that the volumes are mounted, and restart the servers on their "
        "former directories; if those are lost, run `paramo cluster recover "
        "--allow-missing-servers`"};
  }
  if (!former.outdated.empty()) {
    return OutageCause{
        absl::StrCat(JoinNames(former.outdated), " returned with older data"),
        absl::StrCat("restore newer data directories if you have them; ",
                     kRecoverAdvice)};
  }
  if (!former.unproven.empty()) {
    return OutageCause{absl::StrCat(JoinNames(former.unproven),
                                    " returned without proof of complete data, "
                                    "as after damage or a restore"),
                       kRecoverAdvice};
  }
  if (!former.has_complete_log) {
    return OutageCause{
        "the servers are back, but may have lost unsynced writes in a power "
        "loss or a failure of their volumes",
        kRecoverAdvice};
  }
  if (MostAreDown(state)) return std::nullopt;
  return OutageCause{
      "the servers are back after a crash, and replay their logs",
      "wait; the shards return by themselves"};
}

std::optional<OutageCause> ExplainOutage(const v1::ClusterState& state) {
  const std::vector<v1::ShardHealth> health = ComputeShardHealth(state);
  std::optional<OutageCause> first;
  for (int id = 0; id < state.shards_size(); ++id) {
    if (health[id] != v1::SHARD_HEALTH_OFFLINE) continue;
    const std::optional<OutageCause> one =
        ExplainOutage(state, state.shards(id));
    if (!one) return std::nullopt;
    if (!first) first = one;
  }
  return first;
}

size_t CountLosses(const v1::ClusterState& state) {
  return std::ranges::count_if(state.losses(), [&](const v1::DataLoss& loss) {
    return !ListTableNames(state, loss.tables()).empty();
  });
}

size_t CountConflicts(const v1::ClusterState& state) {
  return std::ranges::count_if(state.shards(), [](const v1::Shard& shard) {
    return !shard.conflicting().empty();
  });
}

Result CheckLosses(const Observation& seen) {
  std::string newest;
  std::set<std::string> to_erase;
  for (const v1::DataLoss& loss : seen.state.losses()) {
    const Names tables = ListTableNames(seen.state, loss.tables());
    if (!tables.empty()) newest = SummarizeLoss(loss, tables);
    const Names erased =
        ListTableNames(seen.state, loss.tables_to_erase_again());
    to_erase.insert(erased.begin(), erased.end());
  }
  if (newest.empty()) return GoodIfRecorded(seen, "none is unacknowledged");
  Finding finding = {"", Verdict::kCare, newest,
                     "see `paramo cluster losses`, check or restore the "
                     "tables, and then add --acknowledge"};
  if (const size_t count = CountLosses(seen.state); count > 1) {
    absl::StrAppend(&finding.found, "; earlier losses: ", count - 1);
  }
  AddProblem(finding, Verdict::kCare, "repeat the erasures of",
             {to_erase.begin(), to_erase.end()}, "");
  return finding;
}

Result CheckConflicts(const Observation& seen) {
  std::map<uint32_t, Names> shards_by_server;
  for (const v1::Shard& shard : seen.state.shards()) {
    for (const uint32_t server : shard.conflicting()) {
      shards_by_server[server].push_back(absl::StrCat(shard.id()));
    }
  }
  if (shards_by_server.empty())
    return GoodIfRecorded(seen, "no copy conflicts");
  Finding finding = Good("");
  for (const auto& [server, shards] : shards_by_server) {
    AddProblem(
        finding, Verdict::kBad,
        absl::StrCat(
            NameServer(ServerOrDefault(seen.state, server)),
            " has acknowledged pushes that the primaries lack, in shards"),
        shards,
        "keep all data directories; `paramo shard unsafe-promote SHARD "
        "--server SERVER` compares the copies, and chooses one with "
        "--yes-lose-data");
  }
  return finding;
}

}  // namespace paramo::health
