#include "server/coordinator/membership.h"

#include <algorithm>
#include <bitset>
#include <iterator>
#include <optional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/release.h"
#include "common/base/status.h"
#include "common/health/shard_count.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "server/coordinator/membership_messages.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

constexpr size_t kDamageBytesMax = 512;

ReplicaSetsOptions SetsOptions(const MembershipOptions& options) {
  ReplicaSetsOptions sets;
  sets.shard_count = options.shard_count;
  sets.replicas = options.replicas;
  sets.adds_second_replica = options.adds_second_replica;
  sets.servers_expected = options.servers_expected;
  sets.balance_after = options.balance_after;
  sets.restart_grace = options.restart_grace;
  sets.crash_grace = options.crash_grace;
  sets.fence_wait = options.times.ByFailure(sets.fence_wait);
  sets.progress.recovery += options.times.stall - sets.progress.stall;
  sets.progress.stall = options.times.stall;
  // One past per cluster incarnation; never 0.
  sets.history = Mix64(options.cluster_incarnation) | 1;
  return sets;
}

uint32_t WholeMilliseconds(absl::Duration time) {
  return static_cast<uint32_t>(absl::ToInt64Milliseconds(time));
}

// Empty if the server has no --host-id and cannot read its kernel's boot id.
std::string ReadServerHost(const std::string& host_id,
                           const v1::LocalDate& date) {
  if (!host_id.empty()) return Printable(host_id);
  return date.host() == 0 ? "" : absl::StrFormat("%016x", date.host());
}

std::set<ShardId> ReservedShards(const v1::Server& server) {
  return {server.reserved_shards().begin(), server.reserved_shards().end()};
}

ServerVerdict VerdictOf(const std::map<uint32_t, ServerVerdict>& all,
                        uint32_t server) {
  const auto found = all.find(server);
  return found == all.end() ? ServerVerdict() : found->second;
}

void LogVerdict(uint32_t server, const ServerVerdict& before,
                const ServerVerdict& verdict) {
  if (verdict.sickness != before.sickness) {
    if (verdict.sickness == Sickness::kNone) {
      LogInfo("server %d is no longer considered sick", server);
    } else {
      LogWarning("server %d is sick: %s; backups that are well take over",
                 server, verdict.cause);
    }
  }
  for (const uint32_t peer : verdict.broken_links) {
    if (peer < server || before.broken_links.contains(peer)) continue;
    LogWarning("the link between servers %d and %d is broken", server, peer);
  }
}

}  // namespace

// The median ignores shards that are being moved or repaired.
uint32_t InferReplicas(const std::map<std::string, std::string>& entries) {
  std::vector<uint32_t> counts;
  for (const auto& [key, value] : entries) {
    v1::Shard shard;
    if (!key.starts_with("shards/") || !shard.ParseFromString(value)) continue;
    const auto held =
        static_cast<uint32_t>(shard.in_sync_size() + shard.learners_size());
    // min_insync is 2 exactly when the factor is 3 or more.
    counts.push_back(shard.min_insync() > 1 ? std::max(held, 3u)
                                            : std::min(held, 2u));
  }
  std::sort(counts.begin(), counts.end());
  return counts.empty() ? 0 : counts[counts.size() / 2];
}

Membership::Membership(const MembershipOptions& options, Changes& changes)
    : options_(options), changes_(changes), sets_(SetsOptions(options)) {}

Membership::~Membership() = default;

absl::Status Membership::LoadServer(absl::string_view value) {
  auto server = std::make_unique<v1::Server>();
  if (!server->ParseFromArray(value.data(), static_cast<int>(value.size())) ||
      server->id() == 0) {
    return absl::DataLossError("unreadable server entry");
  }
  server->clear_out_of_reach();  // until it is known
  sets_.LoadServer(server->id(), server->drained(), server->copyset(),
                   server->share_percent());
  sets_.SetZone(server->id(), server->zone(), server->host());
  servers_[server->id()] = std::move(server);
  return absl::OkStatus();
}

absl::Status Membership::LoadShard(absl::string_view value) {
  v1::Shard shard;
  if (!shard.ParseFromArray(value.data(), static_cast<int>(value.size())) ||
      shard.id() >= options_.shard_count || shard.in_sync().empty()) {
    return absl::DataLossError("unreadable shard entry");
  }
  sets_.Load(shard.id(), ReadReplicaSet(shard));
  // Replicas ignore a configuration whose epoch they already know.
  if (shard.min_insync() != options_.min_insync) sets_.Renew(shard.id());
  return absl::OkStatus();
}

void Membership::Reconcile(absl::Duration now) {
  sets_.Resume();
  ForEachUp([&](const v1::Server& server) {
    ServerUp(server, now, /*continues=*/0, /*capacity_bytes=*/0);
  });
  for (const auto& [id, server] : servers_) {
    if (server->stopping()) sets_.SetStopping(id, ReservedShards(*server));
    if (server->has_grace_left_ms())
      sets_.graces().Load(id, ReadGrace(*server));
  }
  MarkOldServersDown(now);
  StoreChangedSets();
}

// If such a server still runs, its next heartbeat makes it register, and the
// refusal names the upgrade step.
void Membership::MarkOldServersDown(absl::Duration now) {
  for (const auto& [id, server] : servers_) {
    if (CheckRelease("the server", server->build()).ok() ||
        !MarkDown(id, server->incarnation(), now)) {
      continue;
    }
    LogWarning("server %d last ran %s, and is down until it runs %s or later",
               id, Printable(server->build()), LastRelease().ToString());
  }
}

void Membership::ServerUp(const v1::Server& server, absl::Duration now,
                          uint64_t continues, uint64_t capacity_bytes) {
  sets_.ExpectStorage(server.id(), ReadByteCount(capacity_bytes), now);
  sets_.SetZone(server.id(), server.zone(), server.host());
  sets_.evidence().NoteStart(server.id(), ReadClaimedLosses(server));
  warned_outdated_.erase(server.id());
  sets_.ServerUp(
      {server.id(), server.incarnation()}, now,
      {server.damaged_shards().begin(), server.damaged_shards().end()},
      continues);
}

absl::Status Membership::CheckIdentity(
    const v1::RegisterServerRequest& request) const {
  if (request.cluster_id() != 0 &&
      request.cluster_id() != options_.cluster_id) {
    const bool is_empty =
        request.has_last_state() && request.last_state().tables().empty();
    return absl::FailedPreconditionError(absl::StrFormat(
        "the data directory belongs to cluster %016x, this is cluster %016x; "
        "use the right coordinator, or, %s",
        request.cluster_id(), options_.cluster_id,
        is_empty ? "since it holds no tables, start on an empty data directory"
                 : "if its store is lost, start one on an empty store and run "
                   "`paramo cluster recover`"));
  }
  PARAMO_RETURN_IF_ERROR(ValidateRegistration(request));
  if (request.server_id() == 0) return absl::OkStatus();

  const v1::Server* known = Find(request.server_id());
  if (known == nullptr && request.cluster_id() != 0 &&
      servers_.upper_bound(request.server_id()) != servers_.end()) {
    return absl::FailedPreconditionError(absl::StrCat(
        "server ", request.server_id(), " is no longer in the list of ",
        "servers, which forgets drained ones when it is full; use an empty "
        "data directory"));
  }
  if (known == nullptr || request.cluster_id() == 0) {
    return absl::FailedPreconditionError(absl::StrCat(
        "server ", request.server_id(), " was never registered here; use an ",
        "empty data directory, or restore the coordinator's own"));
  }
  // Elsewhere in the same incarnation: a copy of its data directory, which must
  // not serve beside it; or itself, started again before its end was noticed.
  if (known->status() == v1::SERVER_STATUS_UP &&
      (known->incarnation() != request.incarnation() ||
       known->address() != request.address())) {
    return absl::AlreadyExistsError(absl::StrCat(
        "server ", known->id(), " is alive at ", known->address(),
        "; stop it first, or retry once its silence has been noticed"));
  }
  return absl::OkStatus();
}

v1::Server* Membership::FindRegistered(
    const v1::RegisterServerRequest& request) {
  if (request.server_id() != 0) {
    return servers_.at(request.server_id()).get();
  }
  for (const auto& [id, server] : servers_) {
    if (server->incarnation() == request.incarnation()) return server.get();
  }
  return nullptr;
}

absl::Status Membership::Register(const v1::RegisterServerRequest& request,
                                  v1::RegisterServerReply* reply,
                                  absl::Duration now) {
  PARAMO_RETURN_IF_ERROR(CheckIdentity(request));
  v1::Server* server = FindRegistered(request);
  if (server == nullptr) {
    PARAMO_ASSIGN_OR_RETURN(server, AddServer());
  }
  if (!server->address().empty() && server->zone() != request.zone()) {
    LogWarning("server %d has changed its --zone from '%s' to '%s'",
               server->id(), Printable(server->zone()),
               Printable(request.zone()));
  }
  server->set_address(request.address());
  server->set_metrics_address(request.metrics_address());
  server->set_build(request.build());
  server->set_incarnation(request.incarnation());
  server->set_status(v1::SERVER_STATUS_UP);
  server->clear_out_of_reach();
  *server->mutable_damaged_shards() = request.damaged_shards();
  server->set_damage(Printable(request.damage(), kDamageBytesMax));
  server->set_name(request.name());
  server->set_zone(request.zone());
  server->set_host(ReadServerHost(request.host_id(), request.date()));
  FillFormerIncarnations(request, sets_.sets(), *server);
  server->clear_stopping();
  if (server->replaced_by() != 0) {  // its disk was not lost after all
    server->clear_replaced_by();
    server->clear_drained();
    sets_.SetDrained(server->id(), false);
  }
  Store(*server);
  LogInfo("server %d at %s has registered", server->id(),
          Printable(server->address()));
  ServerUp(*server, now, request.continues(), request.capacity_bytes());
  DrainReplaced(server->name());
  WarnOfSharedName(*server);
  WarnOfShardCount();
  StoreChangedSets();

  reply->set_cluster_id(options_.cluster_id);
  reply->set_cluster_incarnation(options_.cluster_incarnation);
  reply->set_server_id(server->id());
  return absl::OkStatus();
}

absl::StatusOr<v1::Server*> Membership::AddServer() {
  ForgetRetired();
  if (servers_.size() >= kServersMax) {
    return absl::ResourceExhaustedError(absl::StrCat(
        "the cluster has its ", kServersMax, " servers; `paramo server drain` ",
        "frees the place of one that is down and will not return"));
  }
  // Ids only grow, because a forgotten server's data directory may turn up.
  // PeerSigns indexes by the id modulo kSlots, so listed servers differ in it.
  constexpr size_t kSlots = kServersMax + 1;
  std::bitset<kSlots> taken;
  for (const auto& [id, server] : servers_) taken.set(id % kSlots);
  uint32_t id = servers_.empty() ? 1 : servers_.rbegin()->first + 1;
  while (taken.test(id % kSlots)) ++id;
  v1::Server* server = (servers_[id] = std::make_unique<v1::Server>()).get();
  server->set_id(id);
  return server;
}

// Only a full list forgets, oldest first: a retired server's files can still
// serve a recovery. The newest entry stays, because it records the highest id.
void Membership::ForgetRetired() {
  auto next = servers_.begin();
  while (servers_.size() >= kServersMax && std::next(next) != servers_.end()) {
    const uint32_t id = (next++)->first;
    if (!sets_.TryForget(id)) continue;
    servers_.erase(id);
    changes_.Delete(absl::StrCat("servers/", id));
    changes_.MarkStateChanged();
    LogInfo("retired server %d is removed from the list of servers", id);
  }
}

// Not an error: a crashed predecessor is up until its silence is noticed.
void Membership::WarnOfSharedName(const v1::Server& server) const {
  if (server.name().empty()) return;
  ForEachUp([&](const v1::Server& other) {
    if (other.id() == server.id() || other.name() != server.name()) return;
    LogWarning(
        "servers %d at %s and %d at %s are both up with --name %s; unless the "
        "first has just crashed, rename one, or whichever stops first is "
        "drained as replaced",
        other.id(), other.address(), server.id(), server.address(),
        server.name());
  });
}

// Core warns about the expected servers when it creates the cluster.
void Membership::WarnOfShardCount() {
  const auto servers = static_cast<uint32_t>(std::ranges::count_if(
      servers_, [](const auto& entry) { return !entry.second->drained(); }));
  if (servers <= options_.servers_expected) return;
  const std::string unsuitable =
      health::DescribeShardCount(options_.shard_count, servers);
  if (std::exchange(has_warned_of_shards_, !unsuitable.empty())) return;
  if (!unsuitable.empty()) LogWarning("%s; see `paramo doctor`", unsuitable);
}

bool Membership::MarkDown(uint32_t server, uint64_t incarnation,
                          absl::Duration now) {
  auto it = servers_.find(server);
  if (it == servers_.end() || it->second->incarnation() != incarnation ||
      it->second->status() != v1::SERVER_STATUS_UP) {
    return false;
  }
  it->second->set_status(v1::SERVER_STATUS_DOWN);
  Store(*it->second);
  sets_.ServerDown({server, incarnation}, now);
  StoreGraceAndShare(*it->second);
  DrainReplaced(it->second->name());
  return true;
}

// A server that is down while another runs under its name has lost its disk.
// Drained, it stops counting as a failed server once no shard names it.
void Membership::DrainReplaced(const std::string& name) {
  if (name.empty()) return;
  uint32_t successor = 0;
  ForEachUp([&](const v1::Server& server) {
    if (server.name() == name) successor = server.id();
  });
  if (successor == 0) return;
  for (const auto& [id, server] : servers_) {
    if (server->status() == v1::SERVER_STATUS_UP || server->drained() ||
        server->name() != name) {
      continue;
    }
    server->set_replaced_by(successor);
    server->set_drained(true);
    Store(*server);
    sets_.SetDrained(id, true);
    LogInfo("server %d replaces server %d as %s", successor, id, name);
  }
}

void Membership::MarkStopping(uint32_t id) {
  v1::Server& server = *servers_.at(id);
  if (server.stopping() || server.status() != v1::SERVER_STATUS_UP) return;
  server.set_stopping(true);
  for (ShardId shard = 0; shard < options_.shard_count; ++shard) {
    const std::vector<uint32_t> holders = ServersOf(shard);
    if (std::find(holders.begin(), holders.end(), id) != holders.end()) {
      server.add_reserved_shards(shard);
    }
  }
  Store(server);
  sets_.SetStopping(id, ReservedShards(server));
  StoreGraceAndShare(server);
  LogInfo("server %d is stopping", id);
}

absl::Status Membership::Transfer(ShardId shard, uint32_t server) {
  PARAMO_RETURN_IF_ERROR(sets_.Transfer(shard, server));
  StoreChangedSets();
  return absl::OkStatus();
}

absl::Status Membership::PromoteUnsafely(ShardId id, uint32_t server,
                                         SessionId ended_sessions,
                                         v1::Shard* shard) {
  PARAMO_RETURN_IF_ERROR(sets_.PromoteUnsafely(id, server, ended_sessions));
  StoreChangedSets();
  FillShard(id, shard);
  LogWarning(
      "shard %d goes on %s server %d, in history %016x: "
      "pushes that were acknowledged may be lost",
      id, server == 0 ? "empty, on" : "from what was left on", shard->primary(),
      shard->history());
  return absl::OkStatus();
}

absl::Status Membership::SetDrained(uint32_t id, bool drained) {
  auto it = servers_.find(id);
  if (it == servers_.end()) {
    return absl::NotFoundError(absl::StrCat(
        "there is no server ", id, "; `paramo server list` shows them"));
  }
  v1::Server& server = *it->second;
  if (server.drained() == drained) return absl::OkStatus();
  bool others = false;
  ForEachUp([&](const v1::Server& other) {
    others |= other.id() != id && !other.drained();
  });
  if (drained && !others) {
    return absl::FailedPreconditionError(absl::StrCat(
        "no server but ", id, " is up and not drained, so nobody could take ",
        "what it holds; start or undrain another one first"));
  }
  server.set_drained(drained);
  server.clear_replaced_by();
  Store(server);
  sets_.SetDrained(id, drained);
  LogInfo("server %d is %s", id, drained ? "drained" : "drained no longer");
  return absl::OkStatus();
}

void Membership::SetReach(const std::map<ServerLife, Reach>& reach,
                          absl::Duration now) {
  sets_.SetReach(reach, now);
  for (const auto& [id, server] : servers_) {
    const bool gone = sets_.OutOfReach(id);
    if (gone == server->out_of_reach()) continue;
    server->set_out_of_reach(gone);
    Store(*server);
    if (gone) {
      LogWarning(
          "server %d beats, but nobody answers at %s: its shards go to others",
          id, server->address());
    } else {
      LogInfo("server %d is out of reach no longer", id);
    }
  }
}

void Membership::NoteDamage(uint32_t id, const v1::DamageReport& report) {
  v1::Server& server = *servers_.at(id);
  if (std::ranges::equal(server.damaged_shards(), report.shards()) ||
      std::cmp_greater(report.shards_size(), kShardsMax)) {
    return;
  }
  if (server.damaged_shards().empty()) {
    LogWarning("server %d reports damage: %s", id,
               Printable(report.cause(), kDamageBytesMax));
  }
  *server.mutable_damaged_shards() = report.shards();
  server.set_damage(Printable(report.cause(), kDamageBytesMax));
  Store(server);
  sets_.SetDamaged(id, {report.shards().begin(), report.shards().end()});
}

void Membership::OnReports(const v1::HeartbeatRequest& beat,
                           absl::Duration now) {
  if (beat.stopping()) MarkStopping(beat.server_id());
  if (beat.has_storage()) {
    sets_.SetStorage(beat.server_id(), ReadStorageNews(beat.storage()));
  }
  if (beat.has_damage()) NoteDamage(beat.server_id(), beat.damage());
  if (beat.has_positions()) {
    sets_.evidence().NoteCopies(
        beat.server_id(), ReadCopyPositions(beat.positions()), sets_.sets());
  }
  if (beat.has_progress()) NoteProgress(beat, now);
  for (const v1::ReplicaReport& report : beat.replicas()) {
    const std::optional<ReplicaNews> news = ReadReplicaNews(beat, report);
    if (!news) continue;
    WarnIfOutdated(*news);
    sets_.OnNews(*news, now);
    if (news->kind == ReplicaNews::Kind::kTakeAgain) TellIfItWaits(*news);
  }
  StoreChangedSets();
}

void Membership::OnLoading(const v1::HeartbeatRequest& beat) {
  if (beat.loading().cluster_id() != options_.cluster_id) return;
  if (sets_.graces().OnLoading(beat.server_id(), beat.loading().process())) {
    LogInfo("server %d is loading its store; its shards wait while it advances",
            beat.server_id());
  }
}

void Membership::WarnIfOutdated(const ReplicaNews& news) {
  if (!news.unconfirmed || news.shard >= sets_.sets().size()) return;
  const ReplicaSet& set = sets_.sets()[news.shard];
  // A running primary may have committed more since it sent the report.
  const Lsn committed = news.kind == ReplicaNews::Kind::kFenced
                            ? sets_.evidence().committed()[news.shard].lsn
                            : news.committed.lsn;
  if (news.epoch != set.epoch || news.last_lsn >= committed ||
      !warned_outdated_.insert(news.from.server).second) {
    return;
  }
  LogWarning(
      "server %d has returned with less than it acknowledged: shard %d ends at "
      "record %d, but record %d was committed; check the server's volume",
      news.from.server, news.shard, news.last_lsn, committed);
}

void Membership::NoteProgress(const v1::HeartbeatRequest& beat,
                              absl::Duration now) {
  const v1::ProgressReport& report = beat.progress();
  ProgressNews news;
  news.waited = absl::Milliseconds(report.waited_ms());
  news.cause = Printable(report.cause(), kDamageBytesMax);
  news.starting = report.starting();
  for (const v1::ServerWait& wait : report.peers()) {
    if (!servers_.contains(wait.server())) continue;
    news.peers[wait.server()] = absl::Milliseconds(wait.waited_ms());
  }
  sets_.progress().OnReport(beat.server_id(), news, now);
}

absl::Status Membership::OnUnreachable(
    const v1::ReportUnreachableRequest& request, absl::Duration now) {
  PARAMO_RETURN_IF_ERROR(ValidateRange("the number of servers",
                                       request.servers_size(), 0, kServersMax));
  for (const v1::ServerWait& wait : request.servers()) {
    if (!servers_.contains(wait.server())) continue;
    sets_.progress().OnUnreachable(wait.server(),
                                   absl::Milliseconds(wait.waited_ms()), now);
  }
  return absl::OkStatus();
}

void Membership::PublishVerdicts() {
  const auto& verdicts = sets_.progress().verdicts();
  if (verdicts == verdicts_) return;
  for (const auto& [id, server] : servers_) {
    LogVerdict(id, VerdictOf(verdicts_, id), VerdictOf(verdicts, id));
  }
  verdicts_ = verdicts;
  changes_.MarkStateChanged();
}

void Membership::TellIfItWaits(const ReplicaNews& news) {
  if (!sets_.safe_mode() || news.shard >= sets_.sets().size()) return;
  const ReplicaSet& set = sets_.sets()[news.shard];
  if (set.fencing || set.primary != news.from.server) return;
  if (news.epoch != set.epoch ||
      !waiting_.insert_or_assign(news.shard, set.epoch).second) {
    return;
  }
  LogWarning(
      "shard %d is not served: its primary, server %d, started again, and "
      "nobody is made primary until half of the servers are up",
      news.shard, set.primary);
}

void Membership::Tick(absl::Duration now) {
  sets_.Tick(now);
  PublishVerdicts();
  StoreChangedSets();
  PublishMoves();
  PublishRooms();
  for (const auto& [id, server] : servers_) StoreGraceAndShare(*server);
  if (sets_.safe_mode() && !alarmed_) {
    const auto has_failed = [](const auto& entry) {
      const v1::Server& server = *entry.second;
      return server.status() != v1::SERVER_STATUS_UP && !server.stopping() &&
             !server.drained();
    };
    if (std::ranges::any_of(servers_, has_failed)) {
      LogError(
          "more than half of the servers look dead: nothing is moved until "
          "half are back. Unless the servers are restarting, check this "
          "coordinator's network");
    } else {
      LogInfo("most servers were stopped: no shard moves until half are back");
    }
  }
  alarmed_ = sets_.safe_mode();
  if (!alarmed_) waiting_.clear();
}

void Membership::LogJudgedCopies() {
  for (const auto& [key, shards] : sets_.TakeJudged()) {
    const auto& [server, judged] = key;
    LogInfo("shard%s %s: the copy on server %d %s",
            shards.size() == 1 ? "" : "s", absl::StrJoin(shards, ", "), server,
            DescribeReturn(*judged));
  }
}

void Membership::StoreChangedSets() {
  LogJudgedCopies();
  for (const auto& [id, copyset] : sets_.TakeReassigned()) {
    servers_.at(id)->set_copyset(copyset);
    Store(*servers_.at(id));
  }
  const std::set<ShardId> changed = sets_.TakeChanged();
  if (!changed.empty()) PublishMoves();
  for (ShardId id : changed) {
    v1::Shard shard;
    FillShard(id, &shard);
    changes_.Put(absl::StrCat("shards/", id), shard.SerializeAsString());
    changes_.MarkStateChanged();
  }
}

void Membership::StoreGraceAndShare(v1::Server& server) {
  const int percent = sets_.rebalancer().planner().shares().Of(server.id());
  const uint32_t share = percent == Shares::kFull ? 0 : percent;
  const bool is_resized = share != server.share_percent();
  if (is_resized) {
    LogInfo(
        "server %d gets %d%% of a full share of the replicas, for the size "
        "of its disk and memory",
        server.id(), percent);
    server.set_share_percent(share);
  }
  if (UpdateGrace(sets_.graces().Save(server.id()), server) || is_resized) {
    Store(server);
  }
}

void Membership::PublishRooms() {
  const auto& rooms = sets_.rebalancer().rooms();
  if (rooms == rooms_) return;
  for (const auto& [id, room] : rooms) {
    if (room.lacking_bytes == 0 || rooms_[id].lacking_bytes > 0) continue;
    LogWarning(
        "replicas fit on no server; server %d lacks %d MiB of disk space", id,
        (room.lacking_bytes >> 20) + 1);
  }
  rooms_ = rooms;
  changes_.MarkStateChanged();
}

void Membership::PublishMoves() {
  const PendingMoves moves = sets_.CountMoves();
  if (std::exchange(moves_, moves) != moves) changes_.MarkStateChanged();
}

void Membership::FillShard(ShardId id, v1::Shard* shard) const {
  shard->set_id(id);
  shard->set_min_insync(options_.min_insync);
  FillReplicaSet(sets_.sets()[id], shard);
}

void Membership::Store(const v1::Server& server) {
  changes_.Put(absl::StrCat("servers/", server.id()),
               server.SerializeAsString());
  changes_.MarkStateChanged();
}

const v1::Server* Membership::Find(uint32_t server) const {
  auto it = servers_.find(server);
  return it == servers_.end() ? nullptr : it->second.get();
}

std::vector<uint32_t> Membership::ServersOf(uint32_t shard) const {
  std::vector<uint32_t> servers;
  const ReplicaSet& set = sets_.sets()[shard];
  for (const ServerLife& life : set.in_sync) servers.push_back(life.server);
  for (const ServerLife& life : set.learners) servers.push_back(life.server);
  return servers;
}

void Membership::ForEachUp(
    const std::function<void(const v1::Server&)>& visit) const {
  for (const auto& [id, server] : servers_) {
    if (server->status() == v1::SERVER_STATUS_UP) visit(*server);
  }
}

bool Membership::AllPrimariesUp() const {
  return std::all_of(
      sets_.sets().begin(), sets_.sets().end(), [this](const ReplicaSet& set) {
        if (set.epoch == 0) return true;
        const v1::Server* server = Find(set.primary);
        return server != nullptr && server->status() == v1::SERVER_STATUS_UP;
      });
}

size_t Membership::CountWaiting() const {
  return std::ranges::count_if(waiting_, [this](const auto& waiting) {
    return sets_.sets()[waiting.first].epoch == waiting.second;
  });
}

void Membership::FillState(v1::ClusterState* state) const {
  state->set_cluster_id(options_.cluster_id);
  state->set_cluster_incarnation(options_.cluster_incarnation);
  state->set_shard_count(options_.shard_count);
  state->set_replicas(sets_.replicas());
  v1::FailureDetection& times = *state->mutable_failure_detection();
  times.set_heartbeat_interval_ms(WholeMilliseconds(options_.times.heartbeat));
  times.set_failure_timeout_ms(WholeMilliseconds(options_.times.failure));
  times.set_stall_timeout_ms(WholeMilliseconds(options_.times.stall));
  for (const auto& [id, server] : servers_) {
    v1::Server& shown = *state->add_servers() = *server;
    FillVerdict(VerdictOf(verdicts_, id), shown);
    shown.clear_room();
    if (rooms_.contains(id)) FillRoom(rooms_.at(id), *shown.mutable_room());
  }
  if (moves_ != PendingMoves()) FillMoves(moves_, *state->mutable_moves());
  for (ShardId id = 0; id < options_.shard_count; ++id) {
    FillShard(id, state->add_shards());
    if (!placed(id)) state->set_servers_expected(options_.servers_expected);
  }
}

}  // namespace paramo
