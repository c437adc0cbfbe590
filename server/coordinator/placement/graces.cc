#include "server/coordinator/placement/graces.h"

#include <algorithm>
#include <utility>

#include "common/health/room_check.h"

namespace paramo {
namespace {

// A grace is stored this many times while it runs.
constexpr int kGraceSteps = 12;

bool IsWaitOver(const ClusterFacts& facts, uint32_t server, ShardId shard) {
  if (shard >= facts.sets.size()) return true;
  const ReplicaSet& set = facts.sets[shard];
  const ServerLife life = facts.LifeOf(server);
  return facts.Of(server).drained || facts.Of(server).damaged.contains(shard) ||
         facts.HasStopped(shard, life) ||
         (facts.IsUp(life) && Names(set.in_sync, life)) ||
         facts.CountUseful(shard, set) >= facts.replicas;
}

}  // namespace

// The coordinator may have been restarted with shorter graces.
void Graces::Load(uint32_t server, Grace grace) {
  grace.left = std::min(grace.left, BudgetOf(grace));
  entries_[server].grace = std::move(grace);
}

std::optional<Grace> Graces::Save(uint32_t server) const {
  const auto found = entries_.find(server);
  if (found == entries_.end()) return std::nullopt;
  Grace grace = found->second.grace;
  const absl::Duration whole = BudgetOf(grace);
  // Otherwise each refill would publish two cluster states.
  if (!found->second.loaders.empty() && whole > absl::ZeroDuration()) {
    grace.left = std::min(grace.left, whole - absl::Nanoseconds(1));
  }
  grace.left = absl::Floor(
      grace.left, std::max(whole / kGraceSteps, absl::Milliseconds(100)));
  return grace;
}

void Graces::OnStopping(uint32_t server, const std::set<ShardId>& shards,
                        const ClusterFacts& facts) {
  Grace& grace = entries_[server].grace;
  std::erase_if(grace.shards, [&](ShardId shard) {
    return IsWaitOver(facts, server, shard);
  });
  const bool is_behind = !grace.shards.empty();
  for (const ShardId shard : shards) {
    const bool learns = shard < facts.sets.size() &&
                        NamesServer(facts.sets[shard].learners, server);
    if (!learns) grace.shards.insert(shard);
  }
  const bool only_learns = grace.shards.empty() && !shards.empty();
  if (is_behind || only_learns) return;
  grace.left = restart_;
  grace.failures = 0;
  entries_[server].loaders.clear();
}

void Graces::OnDown(uint32_t server, const ClusterFacts& facts,
                    absl::Duration now) {
  Entry& entry = entries_[server];
  entry.counted_at = now;
  if (facts.Of(server).stopping) return;
  if (entry.grace.failures++ == 0) entry.grace.left = crash_;
  entry.well_for = absl::ZeroDuration();
  for (ShardId shard = 0; shard < facts.sets.size(); ++shard) {
    if (MemberOf(facts.sets[shard], server)) entry.grace.shards.insert(shard);
  }
}

void Graces::OnDropped(uint32_t server, ShardId shard,
                       const ClusterFacts& facts) {
  if (!facts.Of(server).TakesShards()) return;
  Entry& entry = entries_[server];
  if (entry.grace.shards.empty() && entry.grace.failures == 0) {
    entry.grace.left = crash_;
    entry.grace.failures = 1;
  }
  entry.well_for = absl::ZeroDuration();
  entry.grace.shards.insert(shard);
}

bool Graces::OnLoading(uint32_t server, uint64_t process) {
  if (!IsAwaited(server)) return false;
  Entry& entry = entries_.at(server);
  if (BudgetOf(entry.grace) == absl::ZeroDuration()) return false;
  const bool is_new = !entry.loaders.contains(process);
  if (is_new && entry.loaders.size() >= kLoadsMax) return false;
  entry.loaders.insert(process);
  entry.grace.left = std::max(entry.grace.left, BudgetOf(entry.grace));
  return is_new;
}

void Graces::Tick(const ClusterFacts& facts, bool is_paused,
                  absl::Duration now) {
  for (auto next = entries_.begin(); next != entries_.end();) {
    const uint32_t id = next->first;
    Entry& entry = (next++)->second;
    Grace& grace = entry.grace;
    const ServerFacts& server = facts.Of(id);
    const absl::Duration elapsed =
        now - std::exchange(entry.counted_at, now).value_or(now);
    if (server.stopping && server.incarnation) continue;
    std::erase_if(grace.shards,
                  [&](ShardId shard) { return IsWaitOver(facts, id, shard); });
    if (!grace.shards.empty() && !is_paused) {
      grace.left -= std::min(grace.left, elapsed);
    }
    if (grace.left == absl::ZeroDuration()) grace.shards.clear();
    if (!server.IsUp() || facts.progress.IsSick(id) || !grace.shards.empty()) {
      continue;
    }
    entry.well_for += elapsed;
    if (grace.failures == 0 || entry.well_for >= crash_) entries_.erase(id);
  }
}

bool Graces::IsAwaited(uint32_t server) const {
  const auto found = entries_.find(server);
  return found != entries_.end() && !found->second.grace.shards.empty();
}

bool Graces::IsAwaited(uint32_t server, ShardId shard) const {
  const auto found = entries_.find(server);
  return found != entries_.end() && found->second.grace.shards.contains(shard);
}

std::vector<uint32_t> Graces::ListAwaited(ShardId shard) const {
  std::vector<uint32_t> servers;
  for (const auto& [id, entry] : entries_) {
    if (entry.grace.shards.contains(shard)) servers.push_back(id);
  }
  return servers;
}

bool Graces::IsUnstable(uint32_t server) const {
  const auto found = entries_.find(server);
  return found != entries_.end() &&
         found->second.grace.failures >= health::kUnstableFailures &&
         found->second.grace.left == absl::ZeroDuration();
}

}  // namespace paramo
