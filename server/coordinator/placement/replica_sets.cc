#include "server/coordinator/placement/replica_sets.h"

#include <algorithm>
#include <utility>

#include "common/base/check.h"
#include "common/base/fault_point.h"

namespace paramo {
namespace {

// A server that went down n times of late gets no new replicas for
// 100 ms x 2^n, at most hold_down_max; after the second it is as good as new.
constexpr absl::Duration kHoldDownMin = absl::Milliseconds(100);
constexpr absl::Duration kFlapMemory = absl::Seconds(60);

// A server's sizes reach the coordinator within this time.
constexpr absl::Duration kReportAgeMax = absl::Seconds(2);

void Remove(std::vector<ServerLife>& lives, const ServerLife& life) {
  lives.erase(std::remove(lives.begin(), lives.end(), life), lives.end());
}

bool IsChanging(const ReplicaSet& set) {
  return set.fencing || !set.learners.empty();
}

}  // namespace

ReplicaSets::ReplicaSets(const ReplicaSetsOptions& options)
    : options_(options),
      facts_(options.shard_count, options.replicas, options.progress),
      rebalancer_(options),
      evidence_(options.shard_count),
      fences_(options.fence_wait) {}

void ReplicaSets::Load(ShardId shard, ReplicaSet set) {
  PARAMO_CHECK(shard < facts_.sets.size());
  Put(shard, std::move(set));
}

void ReplicaSets::Resume() {
  for (ShardId shard = 0; shard < facts_.sets.size(); ++shard) {
    if (facts_.sets[shard].fencing) StartFence(shard);
  }
}

void ReplicaSets::ServerUp(const ServerLife& life, absl::Duration now,
                           const std::set<ShardId>& damaged,
                           uint64_t continues) {
  ServerFacts& server = facts_.servers[life.server];
  if (server.incarnation && *server.incarnation != life.incarnation) {
    ServerDown({life.server, *server.incarnation}, now);
  }
  server.incarnation = life.incarnation;
  server.late = server.out_of_reach = false;  // until it is known
  server.stopping = false;
  server.damaged = damaged;
  AdoptAlone(life, damaged, continues);
  PlaceWhenComplete();
}

// Where a server held the only replica in sync and has proof that it has all of
// it, that goes on. With one replica wanted it needs no proof: what it comes
// back with is all there is, and the loss is recorded.
// Where it knows that something is, the shard waits for somebody to decide.
void ReplicaSets::AdoptAlone(const ServerLife& life,
                             const std::set<ShardId>& damaged,
                             uint64_t continues) {
  for (ShardId shard = 0; shard < facts_.sets.size(); ++shard) {
    if (facts_.sets[shard].in_sync.size() != 1) continue;
    ReplicaSet set = facts_.sets[shard];
    if (set.in_sync[0].server != life.server || set.in_sync[0] == life ||
        damaged.contains(shard)) {
      continue;
    }
    if (set.in_sync[0].incarnation != continues) {
      if (facts_.replicas > 1) continue;
      const LossCause cause = evidence_.ClaimedLoss(set.in_sync[0]);
      claimed_losses_[shard] = std::max(claimed_losses_[shard], cause);
      losses_.push_back({shard, cause});
    }
    set.outdated.clear();
    if (set.base == set.in_sync[0]) set.base = life;  // it may not know yet
    set.in_sync[0] = life;
    set.primary = life.server;
    set.fencing = false;
    set.term = set.epoch + 1;
    fences_.End(shard);
    Change(shard, std::move(set));
  }
}

void ReplicaSets::ServerDown(const ServerLife& life, absl::Duration now) {
  auto it = facts_.servers.find(life.server);
  if (it == facts_.servers.end() ||
      it->second.incarnation != life.incarnation) {
    return;
  }
  it->second.incarnation.reset();
  // It answers fences again when it is back. Of servers that stop one after the
  // other a shard would else go on with the one that answered first, alone.
  fences_.ForgetAnswersOf(life);
  NoteDown(life.server, now);
}

void ReplicaSets::NoteDown(uint32_t id, absl::Duration now) {
  ServerFacts& server = facts_.servers.at(id);
  const bool is_noted = !server.incarnation && server.out_of_reach;
  if (!is_noted) graces().OnDown(id, facts_, now);
  if (server.stopping) return;
  if (now - server.flapped_at > kFlapMemory) server.flaps = 0;
  const int doublings = std::min(++server.flaps, 10);
  server.flapped_at = now;
  server.held_down_until =
      now + std::min(kHoldDownMin * (1 << doublings), options_.hold_down_max);
}

void ReplicaSets::ExpectStorage(uint32_t server, int64_t capacity_bytes,
                                absl::Duration now) {
  ServerFacts& entry = facts_.servers[server];
  if (!entry.storage) entry.storage.emplace().capacity_bytes = capacity_bytes;
  entry.unreported_since = now;
}

void ReplicaSets::SetStorage(uint32_t server, StorageNews news) {
  ServerFacts& entry = facts_.servers[server];
  entry.storage = std::move(news);
  entry.unreported_since.reset();
}

void ReplicaSets::SetReach(const std::map<ServerLife, Reach>& reach,
                           absl::Duration now) {
  const auto is_lost = [&](uint32_t id, const ServerFacts& server) {
    if (!server.incarnation) return false;
    auto it = reach.find({id, *server.incarnation});
    return it != reach.end() && it->second == Reach::kNone;
  };
  size_t gone = 0, all = 0;
  for (const auto& [id, server] : facts_.servers) {
    if (server.IsRetired()) continue;
    ++all;
    gone += !server.incarnation || is_lost(id, server);
  }
  const bool believed = gone * 2 <= all;
  for (auto& [id, server] : facts_.servers) {
    server.late =
        server.incarnation && reach.contains({id, *server.incarnation});
    const bool before =
        std::exchange(server.out_of_reach, believed && is_lost(id, server));
    if (server.out_of_reach && !before) NoteDown(id, now);
  }
}

void ReplicaSets::OnNews(const ReplicaNews& news, absl::Duration now) {
  if (news.shard >= facts_.sets.size() || facts_.sets[news.shard].epoch == 0)
    return;
  ReplicaSet& set = facts_.sets[news.shard];
  if (news.epoch > set.epoch) {
    // Rule 3.5: it promised what our store has never seen. Go beyond it.
    set.epoch = news.epoch;
    StartFence(news.shard);
    return;
  }
  if (news.kind == ReplicaNews::Kind::kStopped) {
    facts_.stopped.insert({news.shard, news.from});
    if (!set.fencing && PrimaryOf(set) == news.from) StartFence(news.shard);
    return;
  }
  if (news.epoch != set.epoch) return;
  if (news.kind == ReplicaNews::Kind::kConflict) return OnConflict(news);
  if (Names(set.in_sync, news.from)) {
    evidence_.NoteCommitted(news.shard, set, news.committed);
  }
  if (set.fencing) {
    if (news.kind != ReplicaNews::Kind::kFenced) return;
    if (!Names(set.in_sync, news.from)) return;
    const ReturningCopy copy = {
        .is_in_sync = true,
        .is_confirmed = !news.unconfirmed || options_.trust_restarted,
        .has_final_files = news.has_final_files,
        .end = {news.last_epoch, news.last_lsn}};
    fences_.NoteAnswer(news.shard, news.from, copy, now);
    TryCompleteFence(news.shard, now);
    return;
  }
  if (news.kind == ReplicaNews::Kind::kDamaged) {
    return Repair(news.shard, news.from);
  }
  if (PrimaryOf(set) != news.from) return;
  if (news.kind == ReplicaNews::Kind::kJoin) Join(news.shard, news.peer, now);
  // Where nobody else is in sync another term moves nothing.
  if (news.kind == ReplicaNews::Kind::kTakeAgain &&
      (!safe_mode() || set.in_sync.size() == 1)) {
    StartFence(news.shard);
  }
  if (safe_mode()) return;
  // Whom nobody can reach hears nobody, and takes all others for silent.
  const bool mistaken = !Answers(news.from) && Answers(news.peer);
  if (news.kind == ReplicaNews::Kind::kDrop && !mistaken) WeighDrop(news);
}

void ReplicaSets::Tick(absl::Duration now) {
  handover_turns().Tick(now);
  for (auto& [id, server] : facts_.servers) {
    std::erase_if(server.joined_at, [now](const auto& join) {
      return now - join.second > kReportAgeMax;
    });
  }
  JudgeProgress(now);
  for (const ShardId shard : fences_.ListShards()) TryCompleteFence(shard, now);
  for (ShardId shard = 0; shard < facts_.sets.size(); ++shard) {
    ReviewOutage(shard);
  }
  graces().Tick(facts_, /*is_paused=*/safe_mode(), now);
  if (safe_mode()) return HandOverInSafeMode();
  FenceWherePrimaryIsGone();
  for (ShardId shard = 0; shard < facts_.sets.size(); ++shard) {
    ReplaceLeavingPrimary(shard);
    ReplaceSickPrimary(shard);
  }
  Apply(rebalancer_.Decide(facts_, now));
  facts_.replicas = rebalancer_.planner().replicas();
  if (FaultPointsAreOn() && std::ranges::none_of(facts_.sets, IsChanging)) {
    IsFaultPointHeld("coordinator.repair.turn");
  }
}

std::set<ShardId> ReplicaSets::TakeChanged() {
  return std::exchange(changed_, {});
}

bool ReplicaSets::safe_mode() const {
  size_t down = 0, all = 0;
  for (const auto& [id, server] : facts_.servers) {
    if (server.IsRetired()) continue;
    ++all;
    down += !server.incarnation;
  }
  return down * 2 > all;
}

bool ReplicaSets::TryForget(uint32_t server) {
  const ServerFacts& entry = facts_.servers.at(server);
  if (!entry.IsRetired() || facts_.counts.Held(server) > 0) return false;
  facts_.servers.erase(server);
  rebalancer_.planner().Forget(server);
  graces().Forget(server);
  evidence_.Forget(server);
  return true;
}

bool ReplicaSets::Offline(ShardId shard) const {
  return facts_.CountLive(shard, facts_.sets[shard]) == 0;
}

bool ReplicaSets::Answers(const ServerLife& life) const {
  return facts_.IsUp(life) && !facts_.servers.at(life.server).late;
}

bool ReplicaSets::OutOfReach(uint32_t server) const {
  auto it = facts_.servers.find(server);
  return it != facts_.servers.end() && it->second.out_of_reach;
}

void ReplicaSets::Change(ShardId shard, ReplicaSet set) {
  PARAMO_CHECK(!set.in_sync.empty());
  ForgetFinishedMove(set, facts_.replicas);
  ++set.epoch;
  Put(shard, std::move(set));
  changed_.insert(shard);
}

void ReplicaSets::Put(ShardId shard, ReplicaSet set) {
  Count(facts_.sets[shard], -1);
  Count(set, 1);
  facts_.sets[shard] = std::move(set);
}

void ReplicaSets::Count(const ReplicaSet& set, int change) {
  facts_.counts.AddPrimary(set.primary, change);
  for (const auto* lives : {&set.in_sync, &set.learners}) {
    for (const ServerLife& life : *lives) {
      facts_.counts.AddReplica(life.server, set.primary, change);
    }
  }
}

// Empty replicas are equal, so all of them are in sync from the beginning.
void ReplicaSets::PlaceWhenComplete() {
  bool has_taker = false;
  size_t up = 0;
  for (const auto& [id, server] : facts_.servers) {
    up += server.incarnation.has_value();
    has_taker |= server.TakesShards();
  }
  if (!has_taker || up < options_.servers_expected) return;
  if (std::ranges::count(facts_.sets, Epoch{0}, &ReplicaSet::epoch) == 0)
    return;
  rebalancer_.PlanFirstPlacement(facts_);
  for (ShardId shard = 0; shard < facts_.sets.size(); ++shard) {
    // A crash may have left some shards placed: those stay where they are.
    ReplicaSet set = facts_.sets[shard];
    if (set.epoch != 0) continue;
    set.history = options_.history;
    set.primary = rebalancer_.planner().ServersOf(shard)[0];
    set.term = 1;
    for (const uint32_t server : rebalancer_.planner().ServersOf(shard)) {
      set.in_sync.push_back({server, *facts_.servers[server].incarnation});
    }
    Change(shard, std::move(set));
  }
}

void ReplicaSets::FenceWherePrimaryIsGone() {
  for (ShardId shard = 0; shard < facts_.sets.size(); ++shard) {
    const ReplicaSet& set = facts_.sets[shard];
    if (set.epoch == 0 || set.fencing) continue;
    const std::optional<ServerLife> primary = PrimaryOf(set);
    // With nobody to answer a fence, whoever comes back first starts one.
    if ((!primary || !facts_.IsUp(*primary)) && !Offline(shard))
      StartFence(shard);
  }
}

void ReplicaSets::StartFence(ShardId shard) {
  ReplicaSet set = facts_.sets[shard];
  set.fencing = true;
  set.primary = 0;
  fences_.Start(shard);
  Change(shard, std::move(set));
}

void ReplicaSets::TryCompleteFence(ShardId shard, absl::Duration now) {
  const std::optional<Takeover> takeover =
      fences_.Decide(shard, facts_, evidence_, now);
  if (!takeover) return;
  ReplicaSet set = facts_.sets[shard];
  set.primary = takeover->primary.server;
  set.fencing = false;
  set.term = set.epoch + 1;
  NoteTakeover(shard, *takeover, set);
  const FenceAnswers& answers = takeover->members;
  for (const ServerLife& life : std::exchange(set.in_sync, {})) {
    if (!answers.contains(life)) graces().OnDropped(life.server, shard, facts_);
  }
  for (const auto& [life, answer] : answers) set.in_sync.push_back(life);
  if (options_.promote_lagging && !set.learners.empty()) {
    set.primary = set.learners[0].server;
    set.in_sync = {set.learners[0]};
    set.learners.clear();
  }
  fences_.End(shard);
  Change(shard, std::move(set));
}

void ReplicaSets::Join(ShardId shard, const ServerLife& learner,
                       absl::Duration now) {
  ReplicaSet set = facts_.sets[shard];
  if (!Names(set.learners, learner)) return;
  const auto server = facts_.servers.find(learner.server);
  if (server != facts_.servers.end()) server->second.joined_at[shard] = now;
  Remove(set.learners, learner);
  set.in_sync.push_back(learner);
  Change(shard, std::move(set));
}

void ReplicaSets::Drop(ShardId shard, const ServerLife& peer) {
  ReplicaSet set = facts_.sets[shard];
  // The primary that asks stays, so in_sync does not become empty.
  if (peer.server == set.primary) return;
  if (!Names(set.in_sync, peer) && !Names(set.learners, peer)) return;
  if (Names(set.in_sync, peer)) graces().OnDropped(peer.server, shard, facts_);
  Remove(set.in_sync, peer);
  Remove(set.learners, peer);
  Change(shard, std::move(set));
}

// All actions on one shard make one change of its configuration.
void ReplicaSets::Apply(const std::vector<ReplicaAction>& actions) {
  std::map<ShardId, ReplicaSet> sets;
  for (const ReplicaAction& action : actions) {
    ReplicaSet& set =
        sets.try_emplace(action.shard, facts_.sets[action.shard]).first->second;
    action.ApplyTo(set);
    ForgetFinishedMove(set, facts_.replicas);
  }
  for (auto& [shard, set] : sets) Change(shard, std::move(set));
}

}  // namespace paramo
