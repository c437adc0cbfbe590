#include "client/cli/commands/recovery_plan.h"

#include <optional>
#include <tuple>

#include "absl/algorithm/container.h"
#include "absl/strings/str_cat.h"
#include "client/cli/describe.h"
#include "common/health/shard_health.h"
#include "common/routing/losses.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {
namespace {

bool IsIntact(const v1::Server& server, const v1::Shard& shard) {
  return FindProof(server, shard) != nullptr && !IsOutdated(shard, server.id());
}

std::optional<RecoveryPlan::Promotion> ChooseReplica(
    const v1::ClusterState& state, const v1::Shard& shard,
    const std::map<uint32_t, v1::StatsReply>& stats) {
  std::optional<RecoveryPlan::Promotion> best;
  std::tuple<Epoch, Lsn, bool, Lsn> best_rank;
  for (const v1::Server& server : state.servers()) {
    const auto reply = stats.find(server.id());
    if (reply == stats.end()) continue;
    const bool intact = IsIntact(server, shard);
    for (const v1::ShardStats& copy : reply->second.shards()) {
      if (copy.shard() != shard.id() || copy.role() == "stopped") continue;
      // With equal logs, the later flush has more of the `replicated` tables.
      const auto rank = std::make_tuple(copy.last_epoch(), copy.last_lsn(),
                                        intact, copy.lsn());
      if (best && rank <= best_rank) continue;
      best = {shard.id(), server.id(), copy.last_lsn(), intact, &copy};
      best_rank = rank;
    }
  }
  return best;
}

}  // namespace

RecoveryPlan PlanRecovery(const v1::ClusterState& state,
                          const std::map<uint32_t, v1::StatsReply>& stats) {
  RecoveryPlan plan;
  for (const v1::Shard& shard : state.shards()) {
    if (!IsOffline(state, shard)) continue;
    const auto promotion = ChooseReplica(state, shard, stats);
    for (const v1::Replica& replica : shard.in_sync()) {
      // A retired server matters only if no intact replica stands in for it.
      const bool is_spare = promotion && promotion->intact &&
                            IsRetired(ServerOrDefault(state, replica.server()));
      if (stats.contains(replica.server()) || is_spare) continue;
      plan.missing_servers.insert(replica.server());
    }
    if (!shard.conflicting().empty()) {
      plan.conflicting.push_back(shard.id());
    } else if (promotion) {
      plan.promotions.push_back(*promotion);
      const auto tables = ListUndoneErasures(state, *promotion->copy);
      plan.tables_to_erase_again.insert(tables.begin(), tables.end());
    } else {
      plan.without_replica.push_back(shard.id());
    }
  }
  for (const auto& [server, reply] : stats) {
    for (const v1::ShardStats& copy : reply.shards()) {
      if (copy.replaying() &&
          IsOffline(state, state.shards(static_cast<int>(copy.shard())))) {
        plan.replaying_servers.insert(server);
      }
    }
  }
  return plan;
}

std::vector<std::string> ListUndoneErasures(const v1::ClusterState& state,
                                            const v1::ShardStats& copy) {
  const bool is_of_history =
      copy.history() == state.shards(static_cast<int>(copy.shard())).history();
  std::vector<uint32_t> ids;
  for (const v1::Erasure& erasure : state.erasures()) {
    if (!is_of_history || PredatesErasure(erasure, copy.shard(),
                                          copy.last_epoch(), copy.last_lsn())) {
      ids.insert(ids.end(), erasure.tables().begin(), erasure.tables().end());
    }
  }
  absl::c_sort(ids);
  return ListTableNames(state, ids);
}

std::string DescribeLoss(const RecoveryPlan& plan, const v1::TableSpec& table) {
  if (absl::c_any_of(plan.promotions,
                     [](const auto& one) { return one.server == 0; })) {
    return "all rows of the shards that start empty (from_server 0)";
  }
  if (!absl::c_all_of(plan.promotions,
                      [](const auto& one) { return one.intact; })) {
    return "any push that a lagging or damaged replica lacks";
  }
  const bool is_proven = absl::c_all_of(plan.promotions, [](const auto& one) {
    return one.copy->has_final_files();
  });
  // A power loss leaves the same files as a snapshot of a running server.
  const char* unless_proven =
      is_proven ? "" : ", and any push after a restored volume snapshot";
  switch (table.durability()) {
    case v1::DURABILITY_SYNCED:
      return is_proven ? "nothing"
                       : "only pushes after a restored volume snapshot, if any";
    case v1::DURABILITY_REPLICATED:
      return absl::StrCat("pushes since its rows were last flushed",
                          unless_proven);
    default:
      return is_proven ? "nothing"
                       : absl::StrCat(
                             "pushes that the operating system had "
                             "not written to disk",
                             unless_proven);
  }
}

}  // namespace paramo::cli
