#include "server/coordinator/membership_messages.h"

#include <algorithm>
#include <string>
#include <vector>

#include "common/base/limits.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

std::vector<ServerLife> LivesOf(
    const google::protobuf::RepeatedPtrField<v1::Replica>& replicas) {
  std::vector<ServerLife> lives;
  for (const v1::Replica& replica : replicas) {
    lives.push_back({replica.server(), replica.incarnation()});
  }
  return lives;
}

void ToProto(const ServerLife& life, v1::Replica* replica) {
  replica->set_server(life.server);
  replica->set_incarnation(life.incarnation);
}

}  // namespace

absl::Status ValidateRegistration(const v1::RegisterServerRequest& request) {
  if (request.incarnation() == 0) {
    return absl::InvalidArgumentError("incarnation is 0; draw a random one");
  }
  PARAMO_RETURN_IF_ERROR(ValidateAddress("address", request.address()));
  if (!request.metrics_address().empty()) {
    PARAMO_RETURN_IF_ERROR(
        ValidateAddress("metrics_address", request.metrics_address()));
  }
  PARAMO_RETURN_IF_ERROR(
      ValidateText("build", request.build(), kBuildBytesMax));
  constexpr size_t kLabelBytesMax = 253;  // of a DNS name
  PARAMO_RETURN_IF_ERROR(
      ValidateText("--name", request.name(), kLabelBytesMax));
  PARAMO_RETURN_IF_ERROR(
      ValidateText("--zone", request.zone(), kLabelBytesMax));
  PARAMO_RETURN_IF_ERROR(
      ValidateText("--host-id", request.host_id(), kLabelBytesMax));
  return absl::OkStatus();
}

std::optional<ReplicaNews> ReadReplicaNews(const v1::HeartbeatRequest& beat,
                                           const v1::ReplicaReport& report) {
  ReplicaNews news;
  switch (report.kind()) {
    case v1::ReplicaReport::FENCED:
      news.kind = ReplicaNews::Kind::kFenced;
      break;
    case v1::ReplicaReport::JOIN:
      news.kind = ReplicaNews::Kind::kJoin;
      break;
    case v1::ReplicaReport::DROP:
      news.kind = report.peer().server() == beat.server_id() &&
                          report.peer().incarnation() == beat.incarnation()
                      ? ReplicaNews::Kind::kDamaged
                      : ReplicaNews::Kind::kDrop;
      break;
    case v1::ReplicaReport::TAKE_AGAIN:
      news.kind = ReplicaNews::Kind::kTakeAgain;
      break;
    case v1::ReplicaReport::STOPPED:
      news.kind = ReplicaNews::Kind::kStopped;
      break;
    case v1::ReplicaReport::CONFLICT:
      news.kind = ReplicaNews::Kind::kConflict;
      break;
    default:
      return std::nullopt;  // of a newer build
  }
  news.shard = report.shard();
  news.from = {beat.server_id(), beat.incarnation()};
  news.epoch = report.epoch();
  news.peer = {report.peer().server(), report.peer().incarnation()};
  news.last_epoch = report.last_epoch();
  news.last_lsn = report.last_lsn();
  news.committed = ReadCommitPosition(report.committed());
  news.unconfirmed = report.unconfirmed();
  news.has_final_files = report.has_final_files();
  if (report.has_waited_ms()) {
    news.waited = absl::Milliseconds(report.waited_ms());
  }
  return news;
}

std::map<ShardId, CopyPosition> ReadCopyPositions(
    const v1::PositionReport& report) {
  std::map<ShardId, CopyPosition> copies;
  for (const v1::PositionReport::Copy& copy : report.copies()) {
    copies[copy.shard()] = {ReadCommitPosition(copy.committed()),
                            copy.last_epoch(), copy.last_lsn(),
                            copy.incomplete()};
  }
  return copies;
}

std::map<uint64_t, LossCause> ReadClaimedLosses(const v1::Server& server) {
  std::map<uint64_t, LossCause> losses;
  for (const v1::FormerIncarnation& former : server.former_incarnations()) {
    losses[former.incarnation()] =
        former.kept() == v1::FormerIncarnation::LOGGED
            ? LossCause::kCrash
            : LossCause::kUnsyncedWrites;
  }
  return losses;
}

void FillFormerIncarnations(const v1::RegisterServerRequest& request,
                            const std::vector<ReplicaSet>& sets,
                            v1::Server& server) {
  std::set<uint64_t> named;
  for (const ReplicaSet& set : sets) {
    if (const std::optional<ServerLife> member = MemberOf(set, server.id())) {
      named.insert(member->incarnation);
    }
  }
  named.erase(request.incarnation());
  server.clear_former_incarnations();
  for (const v1::FormerIncarnation& former : request.former_incarnations()) {
    if (named.erase(former.incarnation()) == 0) continue;
    *server.add_former_incarnations() = former;
  }
}

ReplicaSet ReadReplicaSet(const v1::Shard& shard) {
  ReplicaSet set;
  set.epoch = shard.epoch();
  set.term = shard.term() != 0 ? shard.term() : shard.epoch();
  set.history = shard.history();
  set.base = {shard.base().server(), shard.base().incarnation()};
  set.ended_sessions = shard.ended_sessions();
  set.primary = shard.primary();
  set.fencing = shard.fencing();
  set.in_sync = LivesOf(shard.in_sync());
  set.learners = LivesOf(shard.learners());
  set.leaving = shard.leaving();
  set.outdated = {shard.outdated().begin(), shard.outdated().end()};
  set.conflicting = {shard.conflicting().begin(), shard.conflicting().end()};
  for (const v1::UncheckedTakeover& takeover : shard.unchecked_takeovers()) {
    set.unchecked_takeovers.push_back(ReadUncheckedTakeover(takeover));
  }
  return set;
}

void FillReplicaSet(const ReplicaSet& set, v1::Shard* shard) {
  shard->set_epoch(set.epoch);
  shard->set_term(set.term);
  shard->set_history(set.history);
  if (set.base.server != 0) ToProto(set.base, shard->mutable_base());
  shard->set_ended_sessions(set.ended_sessions);
  shard->set_primary(set.primary);
  shard->set_fencing(set.fencing);
  shard->set_leaving(set.leaving);
  for (const uint32_t server : set.outdated) shard->add_outdated(server);
  for (const uint32_t server : set.conflicting) shard->add_conflicting(server);
  for (const UncheckedTakeover& takeover : set.unchecked_takeovers) {
    FillUncheckedTakeover(takeover, *shard->add_unchecked_takeovers());
  }
  for (const ServerLife& life : set.in_sync) {
    ToProto(life, shard->add_in_sync());
  }
  for (const ServerLife& life : set.learners) {
    ToProto(life, shard->add_learners());
  }
}

int64_t ReadByteCount(uint64_t bytes) {
  return static_cast<int64_t>(std::min(bytes, uint64_t{1} << 47));
}

StorageNews ReadStorageNews(const v1::StorageReport& report) {
  StorageNews news;
  news.capacity_bytes = ReadByteCount(report.capacity_bytes());
  news.free_bytes = ReadByteCount(report.free_bytes());
  news.disk_full = report.disk_full();
  news.memory_bytes = ReadByteCount(report.memory_bytes());
  for (const v1::StorageReport::Copy& copy : report.copies()) {
    if (copy.shard() >= kShardsMax) continue;
    news.copies[copy.shard()] = {
        .bytes = ReadByteCount(copy.bytes()),
        .history = copy.history(),
        .lsn = copy.lsn(),
        .staged_bytes = ReadByteCount(copy.staged_bytes()),
        .catch_up_lsn = copy.catch_up_lsn(),
        .catch_up_bytes = ReadByteCount(copy.catch_up_bytes())};
    if (!copy.has_memory_bytes()) continue;
    news.copies[copy.shard()].memory_bytes = ReadByteCount(copy.memory_bytes());
  }
  return news;
}

Grace ReadGrace(const v1::Server& server) {
  const auto& shards = server.reserved_shards();
  return {.shards = {shards.begin(), shards.end()},
          .left = absl::Milliseconds(server.grace_left_ms()),
          .failures = server.recent_failures()};
}

bool UpdateGrace(const std::optional<Grace>& grace, v1::Server& server) {
  const Grace shown = grace.value_or(Grace());
  const auto left_ms =
      static_cast<uint32_t>(absl::ToInt64Milliseconds(shown.left));
  if (grace.has_value() == server.has_grace_left_ms() &&
      left_ms == server.grace_left_ms() &&
      shown.failures == server.recent_failures() &&
      std::ranges::equal(shown.shards, server.reserved_shards())) {
    return false;
  }
  server.mutable_reserved_shards()->Assign(shown.shards.begin(),
                                           shown.shards.end());
  server.set_recent_failures(shown.failures);
  server.set_grace_left_ms(left_ms);
  if (!grace) server.clear_grace_left_ms();
  return true;
}

void FillRoom(const ServerRoom& room, v1::ServerRoom& message) {
  message.set_disk_full(room.disk_full);
  message.set_needs_room(room.needs_room);
  message.set_lacking_bytes(room.lacking_bytes);
  message.set_loss_lacking_bytes(room.loss_lacking_bytes);
  message.mutable_discarded_shards()->Assign(room.discarded.begin(),
                                             room.discarded.end());
  message.set_second_replica_obstacle(
      static_cast<v1::ServerRoom::Obstacle>(room.second_replica_obstacle));
}

void FillMoves(const PendingMoves& moves, v1::PendingMoves& message) {
  message.set_replicas(moves.replicas);
  message.set_copying(moves.copying);
  message.set_primaries(moves.primaries);
  message.set_waiting(moves.waiting);
  message.set_without_room(moves.without_room);
}

void FillVerdict(const ServerVerdict& verdict, v1::Server& server) {
  server.set_sickness(static_cast<v1::Sickness>(verdict.sickness));
  server.set_sickness_cause(verdict.cause);
  server.set_on_probation(verdict.on_probation);
  server.mutable_broken_links()->Assign(verdict.broken_links.begin(),
                                        verdict.broken_links.end());
}

}  // namespace paramo
