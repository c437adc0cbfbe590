// The servers of the cluster, and through replica_sets.h who holds which shard.
// A pure state machine: requests and time in, state and changes out; no
// threads, clock or disk.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "absl/time/time.h"
#include "server/coordinator/changes.h"
#include "server/coordinator/placement/failure_times.h"
#include "server/coordinator/placement/replica_sets.h"

namespace paramo {
namespace v1 {
class ClusterState;
class DamageReport;
class HeartbeatRequest;
class RegisterServerReply;
class RegisterServerRequest;
class ReportUnreachableRequest;
class Server;
class Shard;
}  // namespace v1

struct MembershipOptions {
  uint64_t cluster_id = 0;
  uint64_t cluster_incarnation = 0;
  uint32_t shard_count = 0;
  uint32_t servers_expected = 1;
  uint32_t replicas = 1;             // of a shard
  bool adds_second_replica = false;  // as in ReplicaSetsOptions
  uint32_t min_insync = 1;           // fewer: pulls only
  absl::Duration balance_after;      // as in ReplicaSetsOptions
  absl::Duration restart_grace = absl::ZeroDuration();  // likewise
  absl::Duration crash_grace = absl::ZeroDuration();    // likewise
  FailureTimes times = {};
};

// Estimates the replication factor of a store that does not record it, from the
// shards among its `entries`. Returns 0 if none is placed.
uint32_t InferReplicas(const std::map<std::string, std::string>& entries);

class Membership {
 public:
  Membership(const MembershipOptions& options, Changes& changes);
  ~Membership();

  // ---- After a restart: every stored entry, then Reconcile once -----------
  absl::Status LoadServer(absl::string_view value);
  absl::Status LoadShard(absl::string_view value);
  // Goes on with what a crash interrupted. Servers that were up are taken to
  // be.
  void Reconcile(absl::Duration now);

  // ---- Requests -------------------------------------------------------------

  // Errors: INVALID_ARGUMENT     incarnation 0, bad address or build
  //         FAILED_PRECONDITION  another cluster's data directory
  //         ALREADY_EXISTS       the id is alive under another incarnation
  //         RESOURCE_EXHAUSTED   kServersMax, and none of them has retired
  absl::Status Register(const v1::RegisterServerRequest& request,
                        v1::RegisterServerReply* reply, absl::Duration now);

  // No sign of life, or it said goodbye; the next Tick sees to its shards, when
  // all who are gone have been named. False when it was not up under that
  // incarnation.
  bool MarkDown(uint32_t server, uint64_t incarnation, absl::Duration now);

  // Hands a shard to another of its in-sync replicas; errors as
  // ReplicaSets::Transfer.
  absl::Status Transfer(ShardId shard, uint32_t server);

  // The shard goes on from what `server` has, or (0) empty; errors as
  // ReplicaSets::PromoteUnsafely. `shard`: as it is from then on.
  absl::Status PromoteUnsafely(ShardId id, uint32_t server,
                               SessionId ended_sessions, v1::Shard* shard);

  // Errors: NOT_FOUND            no such server
  //         FAILED_PRECONDITION  it is the last one up that is not drained
  absl::Status SetDrained(uint32_t server, bool drained);

  // Of the servers that are up, those that do not answer where they serve.
  void SetReach(const std::map<ServerLife, Reach>& reach, absl::Duration now);

  // What the replicas of a live server tell, what its work waits for, and
  // whether it is stopping.
  void OnReports(const v1::HeartbeatRequest& beat, absl::Duration now);

  // A server that has yet to register makes progress in loading its store.
  void OnLoading(const v1::HeartbeatRequest& beat);

  // A client cannot reach some servers. Unknown ones are ignored.
  // Errors: INVALID_ARGUMENT  more than kServersMax
  absl::Status OnUnreachable(const v1::ReportUnreachableRequest& request,
                             absl::Duration now);

  // Time has passed: completes fences, replaces replicas.
  void Tick(absl::Duration now);
  // A fence is under way: tick often.
  bool needs_tick() const { return sets_.needs_tick(); }

  // For snapshots and copies.
  HandoverTurns& handover_turns() { return sets_.handover_turns(); }

  // For the RecoveryRecords.
  ShardEvidence& evidence() { return sets_.evidence(); }
  std::vector<ShardLoss> TakeLosses() { return sets_.TakeLosses(); }

  // ---- Reading --------------------------------------------------------------

  // Null when there is no such server.
  const v1::Server* Find(uint32_t server) const;
  // Whether a shard below shard_count has been placed, and the servers that its
  // entry names.
  bool placed(uint32_t shard) const { return sets_.sets()[shard].epoch != 0; }
  std::vector<uint32_t> ServersOf(uint32_t shard) const;
  // Calls `visit` for every server that is up.
  void ForEachUp(const std::function<void(const v1::Server&)>& visit) const;
  // Whether every shard that is placed has its server up.
  bool AllPrimariesUp() const;
  // Shards whose restarted primary may not serve until half of the servers are
  // up. The published state does not show them.
  size_t CountWaiting() const;
  const ReplicaSets& replica_sets() const { return sets_; }
  const ProgressJudge& progress() const { return sets_.progress(); }
  std::set<uint32_t> ListReplacedStalled() const {
    return sets_.ListReplacedStalled();
  }
  void FillState(v1::ClusterState* state) const;

 private:
  absl::Status CheckIdentity(const v1::RegisterServerRequest& request) const;
  // The server that asks, by id or, for a lost first reply, by incarnation.
  v1::Server* FindRegistered(const v1::RegisterServerRequest& request);
  absl::StatusOr<v1::Server*> AddServer();
  void ForgetRetired();
  void WarnOfSharedName(const v1::Server& server) const;
  void WarnOfShardCount();
  void MarkStopping(uint32_t id);
  void DrainReplaced(const std::string& name);
  void NoteDamage(uint32_t id, const v1::DamageReport& report);
  void TellIfItWaits(const ReplicaNews& news);
  void WarnIfOutdated(const ReplicaNews& news);
  void MarkOldServersDown(absl::Duration now);
  void NoteProgress(const v1::HeartbeatRequest& beat, absl::Duration now);
  void PublishVerdicts();
  void Store(const v1::Server& server);
  void ServerUp(const v1::Server& server, absl::Duration now,
                uint64_t continues, uint64_t capacity_bytes);
  void StoreChangedSets();
  void LogJudgedCopies();
  void StoreGraceAndShare(v1::Server& server);
  void PublishRooms();
  void PublishMoves();
  void FillShard(ShardId id, v1::Shard* shard) const;

  const MembershipOptions options_;
  Changes& changes_;
  std::map<uint32_t, std::unique_ptr<v1::Server>> servers_;
  ReplicaSets sets_;
  // As published. They are not stored, because servers repeat the evidence.
  std::map<uint32_t, ServerVerdict> verdicts_;
  std::map<uint32_t, ServerRoom> rooms_;
  PendingMoves moves_;  // as published
  bool has_warned_of_shards_ = false;
  std::set<uint32_t> warned_outdated_;  // servers, since they registered
  bool alarmed_ = false;                // safe mode was told
  // Shards that wait for its end, which was told, with their epoch then.
  std::map<ShardId, uint64_t> waiting_;
};

}  // namespace paramo
