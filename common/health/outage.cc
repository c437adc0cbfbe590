#include "common/health/outage.h"

#include <algorithm>
#include <numeric>
#include <span>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/health/findings.h"
#include "common/health/shard_health.h"
#include "common/routing/missing_servers.h"
#include "paramo/v1/monitor.pb.h"

namespace paramo::health {
namespace {

constexpr size_t kDamageShownBytesMax = 512;

constexpr char kRecoverAdvice[] =
    "`paramo cluster recover` shows what each table may lose, and recovers "
    "with --yes-lose-data";

// What has become of the in-sync replicas of an offline shard.
struct FormerReplicas {
  bool has_proof = false;
  bool has_complete_log = false;
  Names down;
  Names replaced;
  Names drained;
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
    } else if (IsRetired(server)) {
      former.drained.push_back(NameServer(server));
    } else if (!IsUpAndReachable(server)) {
      former.down.push_back(NameServer(server));
    } else if (IsOutdated(shard, server.id())) {
      former.outdated.push_back(NameServer(server));
    } else if (proof == nullptr) {
      former.unproven.push_back(NameServer(server));
    } else {
      former.has_proof = true;
      former.has_complete_log |= proof->kept() == v1::FormerIncarnation::LOGGED;
    }
  }
  return former;
}

std::optional<Outage> ExplainDamage(const v1::ClusterState& state,
                                    const v1::Shard& shard) {
  for (const v1::Server& server : state.servers()) {
    if (IsRetired(server) ||
        !std::ranges::contains(server.damaged_shards(), shard.id())) {
      continue;
    }
    return Outage{
        .kind = Outage::Kind::kDamaged,
        .cause = absl::StrCat(NameServer(server), " has lost files (",
                              Printable(server.damage(), kDamageShownBytesMax),
                              "), and no other replica is up"),
        .advice = kDamageAdvice};
  }
  return std::nullopt;
}

// A retired server matters only if no running replica can stand in for it.
std::optional<Outage> ExplainAbsence(const FormerReplicas& former) {
  if (!former.down.empty()) {
    return Outage{
        .kind = Outage::Kind::kReplicasDown,
        .cause = absl::StrCat("it waits for ", JoinNames(former.down)),
        .advice =
            "start the missing servers; if they are lost, run `paramo cluster "
            "recover --allow-missing-servers`"};
  }
  if (former.has_proof && former.outdated.empty() && former.unproven.empty()) {
    return std::nullopt;
  }
  if (!former.replaced.empty()) {
    return Outage{
        .kind = Outage::Kind::kReplicasRetired,
        .cause = "new, empty data directories have replaced " +
                 JoinNames(former.replaced),
        .advice =
            "check that the volumes are mounted, and restart the servers on "
            "their former directories; if those are lost, run `paramo cluster "
            "recover --allow-missing-servers`"};
  }
  if (former.drained.empty()) return std::nullopt;
  return Outage{
      .kind = Outage::Kind::kReplicasRetired,
      .cause = absl::StrCat(JoinNames(former.drained),
                            " went down before the drain had finished"),
      .advice =
          "start the drained servers again; if they are lost, run `paramo "
          "cluster recover --allow-missing-servers`"};
}

Outage ExplainOffline(const v1::ClusterState& state, const v1::Shard& shard) {
  if (auto damage = ExplainDamage(state, shard)) return *std::move(damage);
  const FormerReplicas former = SurveyFormerReplicas(state, shard);
  if (auto absence = ExplainAbsence(former)) return *std::move(absence);
  if (!former.outdated.empty()) {
    return {.kind = Outage::Kind::kOutdated,
            .cause = JoinNames(former.outdated) + " returned with older data",
            .advice = absl::StrCat(
                "restore newer data directories if you have them; ",
                kRecoverAdvice)};
  }
  if (!former.unproven.empty()) {
    return {.kind = Outage::Kind::kUnproven,
            .cause = JoinNames(former.unproven) +
                     " returned without proof of complete data, as after "
                     "damage or a restore",
            .advice = kRecoverAdvice};
  }
  if (!former.has_complete_log) {
    return {.kind = Outage::Kind::kPowerLoss,
            .cause =
                "the servers are back, but may have lost unsynced writes in a "
                "power loss or a failure of their volumes",
            .advice = kRecoverAdvice};
  }
  if (MostAreDown(state)) return ExplainDelay(state);
  return {.kind = Outage::Kind::kReplay,
          .cause = "the servers are back after a crash, and replay their logs",
          .advice = "wait; the shards return by themselves"};
}

Outage ExplainReadOnly(const v1::ClusterState& state, const v1::Shard& shard) {
  if (MostAreDown(state)) return ExplainDelay(state);
  const auto available =
      std::ranges::count_if(state.servers(), [](const v1::Server& server) {
        return IsUpAndReachable(server) && !server.drained();
      });
  return {.kind = std::cmp_less(available, shard.min_insync())
                      ? Outage::Kind::kTooFewServers
                      : Outage::Kind::kTransient,
          .cause = absl::StrCat("fewer than ", shard.min_insync(),
                                " replicas are in sync"),
          .advice = AdviseOnMissingReplicas(state, shard.min_insync())};
}

std::optional<Outage> ExplainShard(const v1::ClusterState& state,
                                   const v1::Shard& shard,
                                   v1::ShardHealth health) {
  Outage outage;
  if (health == v1::SHARD_HEALTH_OFFLINE) {
    outage = ExplainOffline(state, shard);
    outage.condition = "is offline";
  } else if (health == v1::SHARD_HEALTH_READ_ONLY) {
    outage = ExplainReadOnly(state, shard);
    outage.condition = "is read-only";
  } else if (health != v1::SHARD_HEALTH_NO_PRIMARY) {
    return std::nullopt;
  } else if (std::string missing = DescribeMissingServers(state);
             !missing.empty()) {
    outage = {.kind = Outage::Kind::kNotPlaced,
              .cause = "the cluster is new",
              .advice = std::move(missing)};
  } else {
    outage = ExplainDelay(state);
  }
  outage.shard = shard.id();
  return outage;
}

}  // namespace

std::string Outage::Describe() const {
  return absl::StrCat("shard ", shard, " ", condition, ": ", cause);
}

std::optional<Outage> ExplainOutage(const v1::ClusterState& state,
                                    std::span<const ShardId> shards) {
  const std::vector<v1::ShardHealth> health = ComputeShardHealth(state);
  std::optional<Outage> first;
  for (const ShardId id : shards) {
    if (id >= health.size()) continue;
    std::optional<Outage> one =
        ExplainShard(state, state.shards(static_cast<int>(id)), health[id]);
    if (one && (!first || one->kind < first->kind)) first = std::move(one);
  }
  return first;
}

std::optional<Outage> ExplainOutage(const v1::ClusterState& state) {
  std::vector<ShardId> all(state.shards_size());
  std::iota(all.begin(), all.end(), 0);
  return ExplainOutage(state, all);
}

Outage ExplainDelay(const v1::ClusterState& state) {
  if (MostAreDown(state)) {
    return {.kind = Outage::Kind::kMostAreDown,
            .cause = "more than half of the servers are down",
            .advice =
                "start the missing servers, or retire lost ones with `paramo "
                "server drain`"};
  }
  const bool are_all_up =
      std::ranges::all_of(state.servers(), [](const v1::Server& server) {
        return server.status() == v1::SERVER_STATUS_UP || IsRetired(server);
      });
  const char* usual =
      are_all_up
          ? "if this lasts, check that the servers run, and read their logs"
          : "start the missing servers, or wait ten failure timeouts (20 s by "
            "default) for a takeover without them";
  return {.kind = Outage::Kind::kTransient,
          .cause = "it has no working primary",
          .advice = absl::StrCat(
              AdviseOnRepair(state, usual),
              "; see `paramo shard list` and `paramo shard describe`")};
}

std::string AdviseOnRepair(const v1::ClusterState& state, std::string usual) {
  bool has_broken_link = false;
  bool has_sick = false;
  for (const v1::Server& server : state.servers()) {
    if (server.drained()) continue;
    if (server.room().disk_full()) {
      return "make room on the full disks or add a server, and start any "
             "server that is down";
    }
    has_broken_link |= !server.broken_links().empty();
    has_sick |= server.sickness() != v1::SICKNESS_NONE;
  }
  if (!has_broken_link && !has_sick) return usual;
  return absl::StrCat("repair the ",
                      has_broken_link ? "broken links" : "stalled servers",
                      " and start any server that is down");
}

std::string AdviseOnMissingReplicas(const v1::ClusterState& state,
                                    uint32_t needed) {
  const auto undrained =
      std::ranges::count(state.servers(), false, &v1::Server::drained);
  if (std::cmp_less(undrained, needed)) {
    return absl::StrCat(
        "add a server, undrain one, or restart the coordinator with "
        "--replicas ",
        std::max<int64_t>(undrained, 1));
  }
  return absl::StrCat(
      AdviseOnRepair(state, "start or add a server"),
      ", unless `paramo shard list` shows replicas catching up");
}

}  // namespace paramo::health
