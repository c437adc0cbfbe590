#include "tests/sim/server.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "tests/sim/world.h"

namespace paramo::sim {

namespace {

// Whether the log has all of the records that are to be replayed.
bool IsWhole(const std::map<ShardId, RestoredReplica>& replicas) {
  return std::all_of(replicas.begin(), replicas.end(), [](const auto& one) {
    const std::vector<Record>& tail = one.second.tail;
    return std::all_of(tail.begin(), tail.end(),
                       [](const Record& record) { return record.whole(); });
  });
}

}  // namespace

ShardConfig ConfigOf(const ReplicaSet& set, uint32_t min_insync) {
  ShardConfig config;
  config.epoch = set.epoch;
  config.term = set.term;
  config.history = set.history;
  config.base = {set.base.server, set.base.incarnation};
  config.ended_sessions = set.ended_sessions;
  config.primary = set.primary;
  config.fencing = set.fencing;
  config.min_insync = min_insync;
  config.conflicting = {set.conflicting.begin(), set.conflicting.end()};
  config.unchecked_takeovers = set.unchecked_takeovers;
  for (const ServerLife& life : set.in_sync) {
    config.in_sync.push_back({life.server, life.incarnation});
  }
  for (const ServerLife& life : set.learners) {
    config.learners.push_back({life.server, life.incarnation});
  }
  return config;
}

HostedShard* Server::shard(ShardId shard) {
  auto it = shards_.find(shard);
  return it == shards_.end() ? nullptr : it->second.get();
}

void Server::Start() {
  ++life_;
  alive_ = true;
  paused_until_ = 0;
  const bool proven = ProvesItsPast();
  std::map<ShardId, RestoredReplica> restored = disk_.Recover();
  if (disk_.incarnation == 0 || !proven || !IsWhole(restored)) {
    disk_.incarnation = ++incarnations_;
    acknowledged_.clear();
    if (incarnations_ > 1) ++world_.result().progress["lives lost"];
  } else {
    ++world_.result().progress["lives proven"];
  }
  world_.Trace(
      absl::StrCat("server ", node_, " starts as #", disk_.incarnation));
  if (world_.options().bugs.doubt_forgotten) disk_.is_unproven = false;
  disk_.is_unproven |= !std::exchange(disk_.is_final, false);
  has_final_files_ = !disk_.is_unproven;
  disk_.clean = false;
  disk_.log_intact = true;
  log_keeps_ = (node_ + life_) % 2 == 0;
  CheckRestored(restored);
  for (auto& [id, replica] : restored) {
    replica.restarted = true;
    shards_[id] = std::make_unique<HostedShard>(*this, id, std::move(replica));
  }
  Tick();
  Heartbeat();
  FlushSome();
}

// Rule 3.4. The world's records are all of one durability.
bool Server::ProvesItsPast() const {
  if (world_.options().bugs.restart_unproven) return true;
  if (!disk_.stopped.empty() || disk_.spoiled()) return false;
  if (disk_.clean) return true;
  switch (world_.level()) {
    case Durability::kMemory:
      return false;
    case Durability::kWritten:
      return disk_.log_intact;
    case Durability::kSynced:
      return true;
  }
  return false;
}

// An incarnation that goes on has all that it acknowledged.
void Server::CheckRestored(const std::map<ShardId, RestoredReplica>& restored) {
  for (const auto& [id, records] : acknowledged_) {
    const auto replica = restored.find(id);
    const Lsn applied =
        replica == restored.end() ? 0 : replica->second.applied.lsn;
    for (auto it = records.upper_bound(applied); it != records.end(); ++it) {
      const auto& tail = replica->second.tail;
      const size_t at = it->first - applied - 1;
      if (replica != restored.end() && at < tail.size() &&
          tail[at].header.crc32c == it->second) {
        continue;
      }
      world_.checker().Violation(
          absl::StrCat("shard ", id, ": server ", node_, " restarts without ",
                       "record ", it->first, ", which it acknowledged"));
      return;
    }
  }
}

void Server::Kill() {
  if (!alive_) return;
  alive_ = false;
  disk_.is_final = true;
  ++life_;
  if (log_keeps_) {
    for (const Write& write : batch_) disk_.Write(write.bytes);
    for (const Write& write : appended_) disk_.Write(write.bytes);
  } else if (writing_ && !batch_.empty()) {
    // Of the write under way, any prefix of its bytes.
    std::string bytes;
    for (const Write& write : batch_) bytes += write.bytes;
    bytes.resize(world_.loop().Between(0, bytes.size()));
    disk_.Write(bytes);
  }
  batch_.clear();
  appended_.clear();
  writing_ = false;
  unsynced_.clear();
  state_version_ = 0;
  silent_.Clear();
  // A shard may be what called us.
  for (auto& [id, shard] : shards_) graveyard_.push_back(std::move(shard));
  shards_.clear();
}

bool Server::AnswersProbes() const {
  const Micros now = world_.loop().now();
  return alive_ && now >= paused_until_ && now >= unreachable_until_;
}

void Server::LosePower() {
  Kill();
  disk_.LosePower(world_.loop());
  disk_.is_final = false;
  has_lost_writes_ = true;
}

void Server::GoBackTo(const Disk& copy) {
  for (const auto& [id, shard] : shards_) {
    lost_up_to_[id] = std::max(lost_up_to_[id], shard->replica().last());
  }
  Kill();
  disk_ = copy;
  has_lost_writes_ = true;
  acknowledged_.clear();
}

void Server::StopCleanly() {
  if (!alive_) return;
  std::string bytes;
  for (const Write& write : batch_) bytes += write.bytes;
  for (const Write& write : appended_) bytes += write.bytes;
  batch_.clear();
  appended_.clear();
  disk_.Write(bytes);
  disk_.Sync();
  for (auto& [id, shard] : shards_) shard->Flush(/*stopping=*/true);
  disk_.clean = true;
  Kill();
}

std::function<void()> Server::Inside(std::function<void()> run) {
  return [this, life = life_, run = std::move(run)] {
    if (life != life_) return;
    if (world_.loop().now() < paused_until_) {
      world_.loop().At(paused_until_, Inside(run));
      return;
    }
    run();
  };
}

void Server::After(Micros delay, std::function<void()> run) {
  world_.loop().After(delay, Inside(std::move(run)));
}

void Server::Tick() {
  graveyard_.clear();
  for (auto& [id, shard] : shards_) {
    Replica& replica = shard->replica();
    replica.Tick(world_.loop().time());
    // Rule 3.17, without the product's waits.
    if (world_.deletes_leftovers() && !shard->is_void() &&
        replica.role() == Role::kNone && replica.last() > 0 &&
        !replica.conflicts() &&
        replica.config().epoch != 0 &&
        replica.config().epoch == replica.promise().epoch) {
      ++world_.result().progress["leftovers deleted"];
      shard->DeleteLeftover();
    }
  }
  After((world_.in_gray_phase() ? 10 : 7) * kMilli, [this] { Tick(); });
}

void Server::Heartbeat() {
  std::map<ShardId, CopyPosition> copies;
  for (auto& [id, shard] : shards_) copies[id] = shard->replica().position();
  world_.SendToCoordinator(
      *this, [this, life = ServerLife{node_, disk_.incarnation},
              version = state_version_, news = CollectWaits(), copies] {
        world_.coordinator().Hear(life, version, news, copies);
      });
  After(50 * kMilli, [this] { Heartbeat(); });
}

// Follows ProgressReporter: a link that is silent for 0.5 s makes the server
// probe its other peers, and one that is silent for 2 s is reported.
ProgressNews Server::CollectWaits() {
  ProgressNews news;
  if (!world_.reports_waits()) return news;
  for (auto& [id, shard] : shards_) {
    news.waited = std::max(news.waited, shard->replica().waits().own());
  }
  for (const auto& [peer, waited] : silent_.TakeWaits()) {
    if (!signs_.IsAlive(peer) || waited < kSecond / 2) continue;
    if (waited >= 2 * kSecond) news.peers[peer] = absl::Microseconds(waited);
    for (const auto& other : world_.servers()) {
      if (other->node() != node_) silent_.NoteRequest(other->node());
    }
  }
  return news;
}

void Server::FlushSome() {
  for (auto& [id, shard] : shards_) {
    if (world_.loop().Chance(0.5) && disk_delay_ != kHung) shard->Flush();
  }
  After(world_.loop().Between(100, 600) * kMilli, [this] { FlushSome(); });
}

void Server::OnState(uint64_t version, const std::vector<ReplicaSet>& sets,
                     const Standings& standings) {
  if (version <= state_version_) return;
  state_version_ = version;
  state_ = sets;
  for (Node peer = 1; peer <= world_.servers().size(); ++peer) {
    signs_.SetAlive(peer, standings.alive.contains(peer));
    signs_.SetSick(peer, standings.sick.contains(peer));
  }
  for (ShardId id = 0; id < sets.size(); ++id) {
    if (sets[id].epoch != 0) Configure(id);
  }
  if (AreReplicasConfirmed()) disk_.is_unproven = false;
}

bool Server::AreReplicasConfirmed() {
  return std::ranges::none_of(shards_, [&](const auto& entry) {
    return NamesServer(state_[entry.first].in_sync, node_) &&
           entry.second->replica().is_unconfirmed();
  });
}

void Server::Configure(ShardId id) {
  const ReplicaSet& set = state_[id];
  const ServerLife self = {node_, disk_.incarnation};
  const auto names = [&](const std::vector<ServerLife>& lives) {
    return std::find(lives.begin(), lives.end(), self) != lives.end();
  };
  auto& shard = shards_[id];
  if (!shard) {
    if (!names(set.in_sync) && !names(set.learners)) {
      shards_.erase(id);
      return;
    }
    shard = std::make_unique<HostedShard>(*this, id, std::nullopt);
  }
  if (shard->is_void()) return;  // BeginAnew comes back
  shard->replica().Configure(ConfigOf(set, world_.min_insync()),
                             world_.loop().time());
}

// The log forgets first: a crash in between leaves a state that is wiped again.
void Server::BeginAnew(ShardId id) {
  After(world_.loop().Between(1, 20) * kMilli, [this, id] {
    if (writing_ || !appended_.empty()) return BeginAnew(id);
    ++world_.result().progress["replicas made anew"];
    const MarkRecord mark =
        MakeMark(RecordKind::kRestart, id, /*epoch=*/0, /*history=*/0,
                 /*lsn=*/0, /*crc=*/0);
    disk_.Write(std::string(reinterpret_cast<const char*>(&mark.header),
                            sizeof(mark.header)) +
                std::string(reinterpret_cast<const char*>(mark.payload),
                            sizeof(mark.payload)));
    disk_.Sync();
    unsynced_.erase(id);  // a later sync says nothing of what begins here
    acknowledged_[id].clear();
    if (world_.loop().Chance(0.1)) {
      ++world_.result().faults["killed while it wiped"];
      disk_.stopped.insert(id);  // as ReplicaIo::WipeNow notes it
      Kill();
      world_.loop().After(100 * kMilli, [this] {
        if (!alive_) Start();
      });
      return;
    }
    disk_.store.erase(id);
    world_.checker().OnHolds({id, 0}, node_);
    RestoredReplica promised;
    promised.promise = shards_[id]->replica().promise();
    graveyard_.push_back(std::move(shards_[id]));
    shards_[id] = std::make_unique<HostedShard>(*this, id, std::move(promised));
    Configure(id);
  });
}

void Server::OnPush(const PushRequest& request, const PushDone& done) {
  HostedShard* host = shard(request.shard);
  if (host) {
    host->Push(request, done);
  } else {
    done({});
  }
}

bool Server::WriteLog(const Record& record, Durability level) {
  appended_.push_back({record.header, level, Disk::Bytes(record), log_keeps_});
  if (!writing_) {
    writing_ = true;
    After(0, [this] { StartBatch(); });
  }
  return log_keeps_;
}

Micros Server::DiskDelay(Micros low, Micros high) {
  if (!slow_disk_ && !(world_.slow_disks() && world_.loop().Chance(0.3))) {
    return world_.loop().Between(low, high);
  }
  ++world_.result().faults["slow write"];
  return world_.loop().Between(1, 150) * kMilli;
}

void Server::AfterDisk(Micros delay, std::function<void()> run) {
  if (disk_delay_ == kHung) return hung_.push_back(Inside(std::move(run)));
  After(delay + disk_delay_, std::move(run));
}

void Server::SetDiskDelay(Micros delay) {
  disk_delay_ = delay;
  if (delay == kHung) return;
  for (auto& run : std::exchange(hung_, {})) world_.loop().After(0, run);
}

void Server::StartBatch() {
  batch_ = std::exchange(appended_, {});
  AfterDisk(DiskDelay(20, 300), [this] { FinishBatch(); });
}

void Server::FinishBatch() {
  std::map<ShardId, Lsn> progress;
  bool sync = false;
  for (const Write& write : batch_) {
    disk_.Write(write.bytes);
    progress[write.header.shard] = write.header.lsn;
    unsynced_[write.header.shard] = write.header.lsn;
    HostedShard* host = shard(write.header.shard);
    if (host != nullptr && !write.kept) host->OnWritten(write.header);
    if (host != nullptr) host->OnReachedDisk(write.header);
    sync |= write.level == Durability::kSynced;
  }
  batch_.clear();
  Logged(progress, Durability::kWritten);
  const auto next = [this] {
    if (appended_.empty()) {
      writing_ = false;
    } else {
      StartBatch();
    }
  };
  if (!sync) {
    next();
    return;
  }
  AfterDisk(DiskDelay(100, 800), [this, next] {
    if (std::exchange(sync_fails_, false)) {
      if (!world_.options().bugs.sync_retried) return OnSyncFailed();
      disk_.SyncInVain();
    } else {
      disk_.Sync();
    }
    for (auto& [id, host] : shards_) host->OnSynced();
    Logged(std::exchange(unsynced_, {}), Durability::kSynced);
    next();
  });
}

// The process ends, and the next one does not believe what was not synced.
void Server::OnSyncFailed() {
  LosePower();
  world_.loop().After(100 * kMilli, [this] {
    if (!alive_) Start();
  });
}

void Server::Logged(const std::map<ShardId, Lsn>& progress, Durability level) {
  for (const auto& [id, lsn] : progress) {
    if (HostedShard* host = shard(id)) {
      host->replica().OnLogged(lsn, level, world_.loop().time());
    }
  }
}

void Server::SavePromise(ShardId id, const Promise& promise) {
  AfterDisk(DiskDelay(100, 800), [this, id, promise] {
    Promise& saved = disk_.promises[id];
    if (promise.epoch > saved.epoch) saved = promise;
    if (HostedShard* host = shard(id)) {
      host->replica().OnPromiseSaved(promise, world_.loop().time());
    }
  });
}

void Server::SendToPeer(const ReplicaId& to, PeerMessage message) {
  if (to.server != 0) silent_.NoteRequest(to.server);
  world_.SendPeerMessage(*this, to, std::move(message));
}

void Server::SendReport(const ReplicaReport& report) {
  world_.SendToCoordinator(*this, [this, report, is_final = has_final_files_] {
    world_.coordinator().Told(report, is_final);
  });
}

void Server::SendCheckpoint(const ReplicaId& learner, ShardId id,
                            ToyState state, LogPosition at, HistoryId history,
                            bool damaged) {
  const Micros takes = world_.loop().Between(1, 40) * kMilli;
  const auto answer = [this, learner, id, at](bool installed) {
    HostedShard* host = shard(id);
    if (!host) return;
    const absl::Duration now = world_.loop().time();
    if (installed) {
      host->replica().OnCheckpointSent(learner, at.lsn, now);
    } else {
      host->replica().OnCheckpointFailed(learner, now);
    }
  };
  After(takes, [=, this, state = std::move(state)] {
    if (!world_.loop().Chance(0.9) ||
        world_.network().IsSilent(node_, learner.server) ||
        world_.servers()[learner.server - 1]->disk_delay_ == kHung) {
      ++world_.result().faults["checkpoint broken off"];
      answer(false);
      return;
    }
    Server* other = world_.FindServer(learner);
    HostedShard* target = other ? other->shard(id) : nullptr;
    if (target) target->InstallCheckpoint(state, at, history, damaged);
    After(world_.loop().Between(50, 400),
          [answer, installed = target != nullptr] { answer(installed); });
  });
}

}  // namespace paramo::sim
