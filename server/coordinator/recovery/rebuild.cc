#include "server/coordinator/recovery/rebuild.h"

#include <algorithm>
#include <cstdint>
#include <functional>
#include <set>
#include <utility>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/ids.h"
#include "common/base/status.h"
#include "common/routing/lineage.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/stored.pb.h"
#include "server/coordinator/history/history.h"
#include "server/coordinator/recovery/erasure_logs.h"
#include "server/coordinator/tables/catalogue.h"

namespace paramo {
namespace {

using States = std::vector<const v1::ClusterState*>;

// The lost coordinator may have issued numbers that only a client or a missing
// server has seen, so every counter skips ahead.
constexpr uint32_t kIdGap = 1024;                    // tables, jobs and epochs
constexpr uint64_t kVersionGap = uint64_t{1} << 20;  // also sessions

// A state that the stale coordinator knows comes after those that it does not,
// however many versions it has published since it was restored.
void SortNewestFirst(const v1::ClusterState& stale, States& seen) {
  const auto rank = [&](const v1::ClusterState* state) {
    const bool known = state->cluster_id() == stale.cluster_id() &&
                       DescendsFrom(stale, StampOf(*state));
    return std::make_pair(!known, state->version());
  };
  std::sort(seen.begin(), seen.end(),
            [&](const auto* a, const auto* b) { return rank(a) > rank(b); });
}

std::string FallbackName(TableId id) { return absl::StrCat("recovered-", id); }

absl::Status CheckSameTable(const v1::Table& a, const v1::Table& b) {
  if (a.spec().dim() == b.spec().dim() &&
      (a.spec().name() == b.spec().name() ||
       a.spec().name() == FallbackName(a.id()))) {
    return absl::OkStatus();
  }
  return absl::FailedPreconditionError(absl::StrCat(
      "tables ", a.spec().name(), " and ", b.spec().name(), " both have id ",
      a.id(), ", so the servers come from two branches of this cluster and ",
      "recovering one deletes tables of the other; see \"Two branches\" in "
      "docs/operate/recovery.md"));
}

absl::Status MergeTables(const States& seen, v1::ClusterState& state) {
  const v1::ClusterState& newest = *seen.front();
  if (newest.runs().empty()) {
    *state.mutable_dropped_tables() = InferDroppedTables(newest);
  }
  std::map<TableId, v1::Table, std::greater<>> tables;
  for (const v1::ClusterState* one : seen) {
    for (const v1::Table& table : one->tables()) {
      if (ContainsId(state.dropped_tables(), table.id())) continue;
      v1::Table& kept = tables.try_emplace(table.id(), table).first->second;
      PARAMO_RETURN_IF_ERROR(CheckSameTable(kept, table));
      if (table.version() > kept.version()) kept = table;
    }
  }
  // Of two tables with one name, the one that was created later keeps it.
  state.clear_tables();
  std::set<std::string> names;
  for (auto& [id, table] : tables) {
    if (!names.insert(table.spec().name()).second) {
      table.mutable_spec()->set_name(FallbackName(id));
      table.set_version(table.version() + 1);
    }
    *state.add_tables() = std::move(table);
  }
  return absl::OkStatus();
}

// Merges the servers of all states, but skips those that a newer state has
// removed: that state lacks the server and has one with a higher id.
void MergeServers(const States& seen, v1::ClusterState& state) {
  state.clear_servers();
  uint32_t highest = 0;
  for (const v1::ClusterState* one : seen) {
    const uint32_t decided = highest;
    for (v1::Server server : one->servers()) {
      if (server.id() <= decided) continue;
      highest = std::max(highest, server.id());
      server.set_status(v1::SERVER_STATUS_DOWN);
      *state.add_servers() = std::move(server);
    }
  }
}

void SkipPast(const v1::ClusterState& other, v1::ClusterState& state) {
  state.set_version(std::max(state.version(), other.version() + kVersionGap));
  state.set_newest_session(
      std::max(state.newest_session(), other.newest_session() + kVersionGap));
  state.set_newest_table(
      std::max(state.newest_table(), other.newest_table() + kIdGap));
  state.set_newest_job(
      std::max(state.newest_job(), other.newest_job() + kIdGap));
  for (int i = 0; i < std::min(state.shards_size(), other.shards_size()); ++i) {
    v1::Shard& shard = *state.mutable_shards(i);
    if (shard.epoch() == 0) continue;  // not placed yet
    shard.set_epoch(std::max(shard.epoch(), other.shards(i).epoch() + kIdGap));
  }
}

}  // namespace

absl::StatusOr<v1::ClusterState> RebuildState(const v1::ClusterState& stale,
                                              States seen) {
  SortNewestFirst(stale, seen);
  v1::ClusterState state = *seen.front();
  state.clear_jobs();
  state.clear_runs();
  PARAMO_RETURN_IF_ERROR(MergeTables(seen, state));
  MergeServers(seen, state);
  SkipPast(stale, state);
  for (const v1::ClusterState* one : seen) SkipPast(*one, state);
  return state;
}

void ReplaceEntries(const std::map<std::string, std::string>& entries,
                    const v1::ClusterState& state, Changes& changes) {
  for (const auto& [key, value] : entries) {
    if (absl::StartsWith(key, History::kKeyPrefix)) continue;
    for (const char* prefix : {"jobs/", "servers/", "shards/", "tables/"}) {
      if (absl::StartsWith(key, prefix)) changes.Delete(key);
    }
  }
  v1::StoredCluster cluster;
  cluster.set_cluster_id(state.cluster_id());
  cluster.set_cluster_incarnation(state.cluster_incarnation());
  cluster.set_shard_count(state.shard_count());
  cluster.set_has_counters(true);
  cluster.set_replicas(state.replicas());
  cluster.set_rebuild_bytes_per_second(state.rebuild_bytes_per_second());
  *cluster.mutable_quotas() = state.quotas();
  *cluster.mutable_losses() = state.losses();
  *cluster.mutable_erasures() = state.erasures();
  if (!state.losses().empty()) {
    cluster.set_newest_loss(state.losses().rbegin()->id());
  }
  cluster.set_replicas_are_chosen(!state.replicas_are_default());
  changes.Put("cluster", cluster.SerializeAsString());
  changes.Reserve(Catalogue::kDroppedKey,
                  state.dropped_tables().SerializeAsString());
  for (const v1::ErasureLog& log : state.erasure_logs()) {
    ErasureLogs::Store(log, changes);
  }
  for (const v1::Server& server : state.servers()) {
    changes.Put(absl::StrCat("servers/", server.id()),
                server.SerializeAsString());
  }
  for (const v1::Shard& shard : state.shards()) {
    if (shard.epoch() == 0) continue;
    changes.Put(absl::StrCat("shards/", shard.id()), shard.SerializeAsString());
  }
  for (const v1::Table& table : state.tables()) {
    changes.Put(absl::StrCat("tables/", table.spec().name()),
                table.SerializeAsString());
  }
}

}  // namespace paramo
