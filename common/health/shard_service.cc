#include "common/health/shard_service.h"

#include <algorithm>
#include <set>
#include <span>

#include "common/health/shard_health.h"
#include "paramo/v1/monitor.pb.h"

namespace paramo::health {
namespace {

// What the servers that were asked have shown.
struct Answers {
  std::set<uint32_t> answered;
  std::set<uint32_t> failed;  // the other servers that were asked
  std::set<uint32_t> silent;  // those of them that answer nothing
  std::set<uint32_t> served;  // shards
  // Rebalancing hands shards over several times a second, so the answers and
  // the state may disagree although nothing is wrong.
  bool is_rebalancing = false;
};

bool HasUnheard(const Process& leader) {
  return MetricOf(leader, "paramo_coordinator_servers_unheard") > 0;
}

Answers CollectAnswers(const v1::ClusterState& state,
                       std::span<const Process> processes) {
  Answers answers;
  // The moves of a leader that has yet to hear from a server prove nothing.
  const auto leader = std::ranges::find_if(processes, IsServingCoordinator);
  answers.is_rebalancing = state.moves().primaries() > 0 &&
                           !state.moves().waiting() && !MostAreDown(state) &&
                           leader != processes.end() && !HasUnheard(*leader);
  for (const v1::Server& server : state.servers()) {
    const Process* process = FindServer(processes, server);
    if (process == nullptr || DeniesObserver(*process)) continue;
    (process->status.ok() ? answers.answered : answers.failed)
        .insert(server.id());
    if (process->unreachable || absl::IsUnavailable(process->status)) {
      answers.silent.insert(server.id());
    }
    answers.served.insert(process->served_shards.begin(),
                          process->served_shards.end());
  }
  return answers;
}

ShardService ServiceInState(const v1::ClusterState& state,
                            const v1::Shard& shard, v1::ShardHealth health) {
  if (health == v1::SHARD_HEALTH_OFFLINE) return ShardService::kOffline;
  if (health == v1::SHARD_HEALTH_READ_ONLY) return ShardService::kPullsOnly;
  if (health != v1::SHARD_HEALTH_NO_PRIMARY) return ShardService::kServing;
  if (shard.fencing()) return ShardService::kFencing;
  if (shard.primary() == 0) return ShardService::kNotPlaced;
  const auto primary =
      std::ranges::find(state.servers(), shard.primary(), &v1::Server::id);
  return primary != state.servers().end() && IsStalled(*primary)
             ? ShardService::kPrimaryStalled
             : ShardService::kPrimaryDown;
}

// Corrects a shard that the state shows as served. A state that is not in doubt
// is only moments old, so a handover explains a primary that does not serve,
// and the coordinator sees to a backup that this observer cannot reach.
ShardService CorrectService(ShardService service, const v1::Shard& shard,
                            const Answers& answers, bool is_in_doubt) {
  const bool is_served = answers.served.contains(shard.id());
  const std::set<uint32_t>& lost =
      is_in_doubt ? answers.failed : answers.silent;
  if (!is_served && lost.contains(shard.primary())) {
    return ShardService::kNoAnswer;
  }
  if (!is_in_doubt) return service;
  if (!is_served && !answers.is_rebalancing &&
      answers.answered.contains(shard.primary())) {
    return ShardService::kWaiting;
  }
  // A push waits for every in-sync replica.
  const bool lacks_backup =
      std::ranges::any_of(shard.in_sync(), [&](const v1::Replica& replica) {
        return answers.silent.contains(replica.server());
      });
  return lacks_backup ? ShardService::kPullsOnly : service;
}

}  // namespace

bool DeniesObserver(const Process& server) {
  return server.unreachable && absl::IsPermissionDenied(server.status);
}

const char* ShardServiceName(ShardService service) {
  constexpr const char* kServiceNames[] = {
      "serving",      "pulls only",      "offline",   "not placed", "fencing",
      "primary down", "primary stalled", "no answer", "waiting"};
  return kServiceNames[static_cast<size_t>(service)];
}

bool IsInDoubt(const v1::ClusterState& state,
               std::span<const Process> processes) {
  const auto leader = std::ranges::find_if(processes, IsServingCoordinator);
  return leader == processes.end() ||
         MetricOf(*leader, "paramo_coordinator_state_version") >
             static_cast<double>(state.version()) ||
         HasUnheard(*leader) || MostAreDown(state);
}

std::vector<ShardService> ObserveShards(const v1::ClusterState& state,
                                        std::span<const Process> processes) {
  const std::vector<v1::ShardHealth> health = ComputeShardHealth(state);
  const Answers answers = CollectAnswers(state, processes);
  const bool is_in_doubt = IsInDoubt(state, processes);
  std::vector<ShardService> services;
  for (const v1::Shard& shard : state.shards()) {
    const ShardService service =
        ServiceInState(state, shard, health[services.size()]);
    const bool seems_served = service == ShardService::kServing ||
                              service == ShardService::kPullsOnly;
    services.push_back(
        seems_served ? CorrectService(service, shard, answers, is_in_doubt)
                     : service);
  }
  return services;
}

std::vector<ShardId> ListUnconfirmed(const v1::ClusterState& state,
                                     std::span<const Process> processes) {
  const Answers answers = CollectAnswers(state, processes);
  const std::vector<v1::ShardHealth> health = ComputeShardHealth(state);
  std::vector<ShardId> shards;
  for (ShardId id = 0; id < health.size(); ++id) {
    const uint32_t primary = state.shards(static_cast<int>(id)).primary();
    const Process* asked =
        FindServer(processes, ServerOrDefault(state, primary));
    const bool may_not_ask =
        asked != nullptr && absl::IsPermissionDenied(asked->status);
    if (health[id] == v1::SHARD_HEALTH_OFFLINE ||
        health[id] == v1::SHARD_HEALTH_NO_PRIMARY ||
        !(answers.served.contains(id) || may_not_ask)) {
      shards.push_back(id);
    }
  }
  return shards;
}

}  // namespace paramo::health
