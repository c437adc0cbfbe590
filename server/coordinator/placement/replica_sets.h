// Who holds each shard: fencing, choosing primaries, joins, drops, learners
// for replicas that are missing, orderly moves. A pure state machine:
// servers coming and going, their reports and time in; shard configurations
// out. Split by verb: replica_sets.cc, and replica_sets_move.cc for what
// happens while nothing has failed, replica_sets_promote.cc for what is left
// when too much has, replica_sets_progress.cc for servers and links that are up
// but make no progress, replica_sets_return.cc for replicas that have
// restarted. Fences decides who takes a shard over, and the Rebalancer which
// replicas are copied and moved.
//
//   primary down -> fencing, epoch + 1 -> in-sync replicas promise and answer
//                -> primary = furthest answer, in_sync = who answered, + 1
//   replica missing -> learner, + 1 -> primary: it has all -> in_sync, + 1
//   primary: backup is silent -> out of in_sync, + 1
//   transfer -> primary = another of in_sync, a new term, + 1
//   primary sick, or worse connected than a backup -> a transfer
//   replica damaged -> a learner, in a new term of an intact primary, + 1
//   server drained -> its shards are transferred; a learner elsewhere, which
//                     joins; out of in_sync, + 1
//   server stopping -> its shards are transferred, and wait for its return
//   nothing has failed for long -> copies, transfers and drops towards the plan
//   nobody is left, and an operator says from whom -> another history, + 1
//
// One step: any number of calls, then TakeChanged(). What it names must be
// durable before anybody else hears of it.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "common/base/ids.h"
#include "server/coordinator/placement/cluster_facts.h"
#include "server/coordinator/placement/fences.h"
#include "server/coordinator/placement/rebalancer.h"
#include "server/coordinator/placement/shard_evidence.h"

namespace paramo {

// How little a server answers where it serves, though it is up.
enum class Reach {
  kLate,  // too early to act: but what it says of others is not believed
  kNone,  // as good as down, though it may go on answering fences
};

// What a replica tells. Repeated by it while it holds; guarded by the epoch.
struct ReplicaNews {
  enum class Kind {
    kFenced,
    kJoin,
    kDrop,
    kTakeAgain,
    kStopped,
    kDamaged,
    kConflict,
  };
  Kind kind = Kind::kFenced;
  ShardId shard = 0;
  ServerLife from;
  Epoch epoch = 0;       // of the newest configuration that `from` has promised
  ServerLife peer;       // kJoin, kDrop
  Epoch last_epoch = 0;  // of its last record
  Lsn last_lsn = 0;
  // kDrop: since `peer` last made progress. Without it, the request is not
  // weighed.
  std::optional<absl::Duration> waited;
  CommitPosition committed = {};
  bool unconfirmed = false;      // it has restarted, and may have gone back
  bool has_final_files = false;  // see ReplicaReport in control.proto
};

// By server and case, the shards whose returning copies have been judged.
using JudgedCopies =
    std::map<std::pair<uint32_t, const ReturnCase*>, std::set<ShardId>>;

struct ReplicaSetsOptions : RebalancerOptions {
  uint32_t servers_expected = 1;  // shards are placed once so many are up
  HistoryId history = 1;          // of newly placed shards
  absl::Duration hold_down_max = absl::Seconds(30);  // of a flapping server
  // After the first response to a fence, the others are awaited for so long.
  absl::Duration fence_wait = absl::Milliseconds(100);
  ProgressTimes progress;
  // Seeded bugs, for tests/sim only.
  bool promote_lagging = false;   // a takeover chooses a learner
  bool transfer_lagging = false;  // a transfer goes to one
  bool trust_restarted = false;   // a fence accepts an outdated replica
};

// Invariants
//   1. A shard's epoch only grows, with every change of its configuration.
//   2. in_sync never becomes empty, and only those are in it who were placed
//      with the shard, answered its fence or joined at their primary's word.
//   3. A primary is replaced through a fence that its successor answered, or in
//      an orderly transfer by a member of in_sync: whatever is committed until
//      that one hears of it needs its acknowledgement.
//   4. 2 and 3 hold within a history. Only PromoteUnsafely begins another.
class ReplicaSets {
 public:
  explicit ReplicaSets(const ReplicaSetsOptions& options);

  // ---- After a restart: every stored set, every listed server, then
  // Resume once. Who is up is told by ServerUp, as usual.
  void Load(ShardId shard, ReplicaSet set);
  // Gives a loaded set a new epoch, and changes nothing else.
  void Renew(ShardId shard) { Change(shard, facts_.sets[shard]); }
  void LoadServer(uint32_t server, bool drained, uint32_t copyset = 0,
                  uint32_t share_percent = 0) {
    facts_.servers[server].drained = drained;
    rebalancer_.planner().Load(server, copyset, share_percent);
  }
  // A fence that was under way starts again: its answers are forgotten.
  void Resume();

  // ---- Events ---------------------------------------------------------------

  // Registered under this incarnation; any earlier one is over. It knows that
  // it has not all of its `damaged` shards, and has proof that it has all of
  // the others that its incarnation `continues` had (0: no proof).
  void ServerUp(const ServerLife& life, absl::Duration now,
                const std::set<ShardId>& damaged = {}, uint64_t continues = 0);
  // Silent, or said goodbye. Ignored when it is not up under that incarnation.
  void ServerDown(const ServerLife& life, absl::Duration now);
  // Of those that are up and do not answer; the others do. Nobody is taken for
  // dead where that would make more than half of the servers look dead: then it
  // may be we who are cut off.
  void SetReach(const std::map<ServerLife, Reach>& reach, absl::Duration now);
  // All shards whose replicas the server reports as damaged. No other replica
  // is repaired from them.
  void SetDamaged(uint32_t server, std::set<ShardId> shards) {
    facts_.servers[server].damaged = std::move(shards);
  }
  // The server gets no copy until the next SetStorage. Call it before ServerUp.
  // `capacity_bytes` is 0 if unknown.
  void ExpectStorage(uint32_t server, int64_t capacity_bytes,
                     absl::Duration now);
  void SetStorage(uint32_t server, StorageNews news);
  void OnNews(const ReplicaNews& news, absl::Duration now);
  // Takes the waits of servers and clients. Tick acts on its verdicts.
  ProgressJudge& progress() { return facts_.progress; }
  // Takes the proofs and positions of servers. Call NoteStart before ServerUp.
  ShardEvidence& evidence() { return evidence_; }
  // Starts and completes fences, places learners. Every few milliseconds while
  // needs_tick(), else with each heartbeat period.
  void Tick(absl::Duration now);

  // ---- Orders ---------------------------------------------------------------

  // Makes `server` primary of the shard, in a term of its own. Nothing changes
  // when it is that already.
  // Errors: NOT_FOUND            no such shard
  //         FAILED_PRECONDITION  the shard has no primary now, or the server
  //                              is down, sick, drained or not in sync
  absl::Status Transfer(ShardId shard, uint32_t server);

  // The shard goes on in another history, from what `server` has of it, or (0)
  // empty on a server of our choice. What was acknowledged may be lost; so
  // sessions up to `ended_sessions` are over. Only while it is offline or has
  // a conflicting copy.
  // Errors: NOT_FOUND            no such shard or server
  //         FAILED_PRECONDITION  the shard is not placed, or not offline; the
  //                              server, or every one, is down or has stopped
  absl::Status PromoteUnsafely(ShardId shard, uint32_t server,
                               SessionId ended_sessions);

  // A drained server gets nothing new. It hands over what it leads, and what
  // other servers have room for; the next calls of Tick see to that. The server
  // has been up once.
  void SetDrained(uint32_t server, bool drained);

  // Forgets the server if it is drained, down and named by no shard. Returns
  // whether it did.
  bool TryForget(uint32_t server);

  // Replicas of a shard avoid sharing a zone or a host; either may be empty.
  // Call it before ServerUp.
  void SetZone(uint32_t server, const std::string& zone,
               const std::string& host = "") {
    rebalancer_.planner().SetZone(server, zone, host);
  }

  // Until its next ServerUp the server gets nothing new and hands over what it
  // leads. Once it is down, the `reserved` shards wait restart_grace for it.
  void SetStopping(uint32_t server, const std::set<ShardId>& reserved);
  Graces& graces() { return rebalancer_.graces(); }
  HandoverTurns& handover_turns() { return rebalancer_.handover_turns(); }

  // ---- Reading --------------------------------------------------------------

  const std::vector<ReplicaSet>& sets() const { return facts_.sets; }
  // Wanted for each shard. Tick may raise it; see adds_second_replica.
  uint32_t replicas() const { return static_cast<uint32_t>(facts_.replicas); }
  // Shards whose configuration changed since the last call.
  std::set<ShardId> TakeChanged();
  // The losses that were accepted since the last call.
  std::vector<ShardLoss> TakeLosses() { return std::exchange(losses_, {}); }
  // The verdicts that were carried out since the last call, for the log.
  JudgedCopies TakeJudged() { return std::exchange(judged_, {}); }
  const ShardEvidence& evidence() const { return evidence_; }
  // The offline shards that have lost only unsynced writes, each with the
  // server of its best copy.
  std::map<ShardId, uint32_t> ListRecoverable() const;
  // Servers whose copyset changed since the last call, with the new number.
  std::map<uint32_t, uint32_t> TakeReassigned() {
    return rebalancer_.planner().TakeReassigned();
  }
  // Nothing is pending if rebalancing is disabled. Cost: O(shards).
  PendingMoves CountMoves() const {
    return safe_mode() ? PendingMoves() : rebalancer_.CountMoves(facts_);
  }
  const Rebalancer& rebalancer() const { return rebalancer_; }
  bool needs_tick() const { return !fences_.empty(); }
  // Rule 3.9: more than half of the servers look dead, so perhaps it is we who
  // are cut off. No fence starts, nobody is dropped or placed. A server that is
  // drained and down does not count.
  bool safe_mode() const;
  // No member of in_sync is up (or those that are have stopped): it waits for
  // one to return.
  bool Offline(ShardId shard) const;
  // Up, but taken for dead because it cannot be reached.
  bool OutOfReach(uint32_t server) const;
  const ProgressJudge& progress() const { return facts_.progress; }
  // The stalled servers that lead no shard. Nothing needs to wait for them.
  std::set<uint32_t> ListReplacedStalled() const;

 private:
  bool Answers(const ServerLife& life) const;
  void NoteDown(uint32_t id, absl::Duration now);
  bool IsDrained(const ServerLife& life) const {
    return facts_.Of(life.server).drained;
  }
  bool IsStopping(const ServerLife& life) const {
    return facts_.Of(life.server).stopping;
  }
  static std::optional<ServerLife> PrimaryOf(const ReplicaSet& set) {
    return MemberOf(set, set.primary);
  }

  // Every change of a set goes through here.
  void Change(ShardId shard, ReplicaSet set);
  void Put(ShardId shard, ReplicaSet set);
  void Count(const ReplicaSet& set, int change);
  void PlaceWhenComplete();
  void AdoptAlone(const ServerLife& life, const std::set<ShardId>& damaged,
                  uint64_t continues);
  void FenceWherePrimaryIsGone();
  void StartFence(ShardId shard);
  void TryCompleteFence(ShardId shard, absl::Duration now);
  void Join(ShardId shard, const ServerLife& learner, absl::Duration now);
  void Drop(ShardId shard, const ServerLife& peer);
  void Apply(const std::vector<ReplicaAction>& actions);

  // replica_sets_progress.cc
  void JudgeProgress(absl::Duration now);
  void ReplaceSickPrimary(ShardId shard);
  void WeighDrop(const ReplicaNews& news);
  void ChooseEnd(const ReplicaNews& news, bool is_due);
  bool IsLastWellBackup(const ReplicaSet& set, uint32_t backup) const;
  std::optional<ServerLife> ChooseFitter(ShardId shard) const;
  bool IsFitter(const ReplicaSet& set, const ServerLife& backup) const;

  // replica_sets_promote.cc
  std::optional<ServerLife> ChooseEmptiest(ShardId shard) const;
  absl::Status CheckPromotion(ShardId shard, uint32_t server) const;

  // replica_sets_return.cc
  void NoteTakeover(ShardId shard, const Takeover& takeover, ReplicaSet& set);
  void AcceptLoss(ShardId shard, ReturningCopy copy,
                  std::optional<LossCause> recorded);
  void OnConflict(const ReplicaNews& news);
  void ReviewOutage(ShardId shard);
  const ReturnCase* JudgeMember(ShardId shard, const ServerLife& member) const;
  void NoteReturn(ShardId shard, const ServerLife& member);

  // replica_sets_move.cc
  absl::Status CheckExists(ShardId shard) const;
  void HandOver(ShardId shard, const ServerLife& successor);
  void Repair(ShardId shard, const ServerLife& damaged);
  std::optional<ServerLife> ChooseIntact(ShardId shard,
                                         const ReplicaSet& set) const;
  void ReplaceLeavingPrimary(ShardId shard);
  void HandOverInSafeMode();

  const ReplicaSetsOptions options_;
  ClusterFacts facts_;
  Rebalancer rebalancer_;
  ShardEvidence evidence_;
  std::vector<ShardLoss> losses_;
  // What single replicas were taken to have lost, until a fence checks them.
  std::map<ShardId, LossCause> claimed_losses_;
  Fences fences_;
  JudgedCopies judged_;
  std::set<ShardId> changed_;
};

}  // namespace paramo
