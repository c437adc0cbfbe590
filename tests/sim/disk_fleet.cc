#include "tests/sim/disk_fleet.h"

#include <algorithm>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"

namespace paramo::sim {

int64_t DiskFleet::Disk::Used() const {
  int64_t used = 0;
  for (const auto& [shard, copy] : copies) used += copy.bytes + copy.staged;
  return used;
}

DiskFleet::DiskFleet(const ReplicaSetsOptions& options, uint64_t seed)
    : options_(options),
      random_(seed),
      sets_(std::make_unique<ReplicaSets>(options)),
      shards_(options.shard_count, Copy{.lsn = 1}) {}

uint32_t DiskFleet::Add(int64_t capacity, const std::string& zone,
                        const std::string& host) {
  const auto server = static_cast<uint32_t>(disks_.size() + 1);
  disks_[server].capacity = capacity;
  disks_[server].zone = zone;
  disks_[server].host = host;
  Start(server);
  return server;
}

void DiskFleet::Start(uint32_t server) {
  disk(server).up = true;
  disk(server).stopping = false;
  Register(server, disk(server).capacity);
}

void DiskFleet::Register(uint32_t server, int64_t capacity) {
  sets_->ExpectStorage(server, capacity, now_);
  sets_->SetZone(server, disk(server).zone, disk(server).host);
  sets_->ServerUp({server, disk(server).incarnation}, now_);
}

void DiskFleet::Crash(uint32_t server) {
  disk(server).up = false;
  for (auto& [shard, copy] : disk(server).copies) copy.staged = 0;
  sets_->ServerDown({server, disk(server).incarnation}, now_);
}

void DiskFleet::Stop(uint32_t server) {
  std::set<ShardId> held;
  for (ShardId shard = 0; shard < shards_.size(); ++shard) {
    if (MemberOf(sets_->sets()[shard], server)) held.insert(shard);
  }
  disk(server).stopping = true;
  sets_->SetStopping(server, held);
  Run(1);
  Crash(server);
}

void DiskFleet::SetDrained(uint32_t server, bool drained) {
  disk(server).drained = drained;
  sets_->SetDrained(server, drained);
}

void DiskFleet::Elect() {
  const auto old =
      std::exchange(sets_, std::make_unique<ReplicaSets>(options_));
  for (const auto& [id, copyset] : old->TakeReassigned()) {
    copysets_[id] = copyset;
  }
  for (ShardId shard = 0; shard < shards_.size(); ++shard) {
    sets_->Load(shard, old->sets()[shard]);
  }
  sets_->Resume();
  for (const auto& [id, one] : disks_) {
    sets_->LoadServer(id, one.drained, copysets_[id],
                      old->rebalancer().planner().shares().Of(id));
    sets_->SetZone(id, one.zone, one.host);
    if (one.up) Register(id, /*capacity=*/0);
    if (one.stopping) sets_->SetStopping(id, {});
    if (auto grace = old->graces().Save(id)) sets_->graces().Load(id, *grace);
  }
}

void DiskFleet::Resize(ShardId shard, int64_t bytes) {
  shards_[shard].bytes = bytes;
  for (const ServerLife& life : sets_->sets()[shard].in_sync) {
    disk(life.server).copies[shard] = shards_[shard];
  }
}

// A server reports every other second, so decisions rest on outdated sizes.
void DiskFleet::Run(int seconds) {
  growth_max_ = std::max(growth_max_, load_.growth);
  for (int i = 0; i < seconds; ++i) {
    now_ += absl::Seconds(1);
    for (auto& [id, one] : disks_) {
      if (!one.up) continue;
      DeleteOldCopies(id);
      one.full = one.Used() >= one.size() - (one.full ? one.size() / 32 : 0);
      if ((absl::ToInt64Seconds(now_) + id) % 2 == 0) Report(id);
    }
    Decide();
    for (ShardId shard = 0; shard < shards_.size(); ++shard) Serve(shard);
    if (!sets_->TakeChanged().empty() || CountLearners() > 0)
      changed_at_ = now_;
  }
}

bool DiskFleet::Settle() {
  const absl::Duration quiet =
      absl::Seconds(45) +
      std::max(options_.crash_grace, options_.restart_grace);
  const absl::Duration began = changed_at_ = now_;
  while (now_ - changed_at_ < quiet) {
    if (now_ - began > absl::Hours(2)) return false;
    Run(1);
  }
  return true;
}

// The measured capacity varies by 1%.
void DiskFleet::Report(uint32_t server) {
  const Disk& one = disk(server);
  StorageNews news;
  news.capacity_bytes =
      one.capacity - static_cast<int64_t>(random_() % (one.capacity / 100));
  news.free_bytes = std::max<int64_t>(one.size() - one.Used(), 0);
  news.disk_full = one.full;
  news.memory_bytes = one.memory;
  for (const auto& [shard, copy] : one.copies) {
    news.copies[shard] = {
        .bytes = copy.bytes,
        .history = options_.history,
        .lsn = copy.lsn,
        .staged_bytes = copy.staged,
        .catch_up_lsn = copy.lsn - std::min(copy.lsn, load_.log_seconds),
        .catch_up_bytes = copy.bytes / 8};
    if (!one.reports_memory) continue;
    news.copies[shard].memory_bytes = copy.bytes + load_.fixed_memory;
  }
  sets_->SetStorage(server, std::move(news));
}

void DiskFleet::Decide() {
  const std::vector<ReplicaSet> before = sets_->sets();
  const Shares& shares = sets_->rebalancer().planner().shares();
  const Shares shares_before = shares;
  for (const auto& [id, one] : disks_) {
    const int64_t percent = SumCurrentSizes(one) * 100 / one.capacity;
    fullest_percent_ = std::max(fullest_percent_, percent);
  }
  sets_->Tick(now_);
  options_.replicas = sets_->replicas();
  for (const auto& [id, one] : disks_) {
    if (shares.Of(id) != shares_before.Of(id)) changed_at_ = now_;
  }
  for (ShardId shard = 0; shard < shards_.size(); ++shard) {
    const ReplicaSet& set = sets_->sets()[shard];
    if (set.epoch == before[shard].epoch) continue;
    if (CountLive(set) <
        std::min<size_t>(CountLive(before[shard]), options_.replicas)) {
      violations_.push_back(absl::StrCat("shard ", shard, " lost a replica"));
    }
    for (const ServerLife& life : before[shard].learners) {
      tally_.cancelled += !Names(set.learners, life);
    }
    for (const ServerLife& life : set.learners) {
      if (Names(before[shard].learners, life)) continue;
      CheckAdmission(shard, life.server);
    }
  }
}

// What one disk may gain before the coordinator has heard of it and acted.
int64_t DiskFleet::RecentGrowth() const {
  return 4 * growth_max_ * std::ssize(shards_);
}

// A new replica must leave room to train, unless pushes need that replica or
// the cluster has been crowded.
void DiskFleet::CheckAdmission(ShardId shard, uint32_t server) {
  const auto is_exempt = [&](ShardId id) {
    return disk(server).copies.contains(id) ||
           RoomOf(server).discarded.contains(id) ||
           CountLive(sets_->sets()[id]) < MinInSync(options_.replicas);
  };
  if (is_exempt(shard)) return;
  int64_t bytes = 0;
  for (ShardId id = 0; id < shards_.size(); ++id) {
    const ReplicaSet& set = sets_->sets()[id];
    if (Names(set.in_sync, {server, disk(server).incarnation}) ||
        (NamesServer(set.learners, server) && !is_exempt(id))) {
      bytes += SizeOf(id);
    }
  }
  const int64_t percent = fullest_percent_ < 65 ? 67 : 95;
  if (bytes <= disk(server).capacity * percent / 100 + RecentGrowth()) return;
  violations_.push_back(absl::StrCat("shard ", shard, " overfills server ",
                                     server, " at ",
                                     absl::FormatDuration(now_)));
}

void DiskFleet::Tell(ReplicaNews::Kind kind, ShardId shard,
                     const ServerLife& from, const ServerLife& peer) {
  ReplicaNews news;
  news.kind = kind;
  news.shard = shard;
  news.from = from;
  news.epoch = sets_->sets()[shard].epoch;
  news.peer = peer;
  sets_->OnNews(news, now_);
}

// Answers a fence, or else pushes once and advances the learners.
void DiskFleet::Serve(ShardId shard) {
  using enum ReplicaNews::Kind;
  const ReplicaSet set = sets_->sets()[shard];
  for (const ServerLife& life : set.in_sync) {
    if (set.fencing && IsUp(life)) Tell(kFenced, shard, life);
  }
  const std::optional<ServerLife> primary = MemberOf(set, set.primary);
  if (!primary || !IsUp(*primary)) return;
  const bool pushes = !disk(set.primary).full &&
                      set.in_sync.size() >= MinInSync(options_.replicas);
  for (const ServerLife& life : set.in_sync) {
    if (IsUp(life) && !(pushes && disk(life.server).full)) continue;
    return Tell(kDrop, shard, *primary, life);
  }
  if (pushes) {
    ++shards_[shard].lsn;
    Resize(shard, SizeOf(shard) + load_.growth);
  }
  for (const ServerLife& life : set.learners) {
    if (!IsUp(life) || disk(life.server).full) continue;
    if (Teach(shard, life.server)) Tell(kJoin, shard, *primary, life);
  }
}

// Returns whether the learner is complete. A new term restarts a checkpoint.
bool DiskFleet::Teach(ShardId shard, uint32_t server) {
  Disk& one = disk(server);
  Copy& copy = one.copies[shard];
  const int64_t before = one.Used();
  const Epoch term = sets_->sets()[shard].term;
  const bool catches_up =
      copy.lsn > 0 && copy.lsn + load_.log_seconds + 4 >= shards_[shard].lsn;
  if (catches_up) {
    copy = shards_[shard];
    ++tally_.catch_ups;
  } else {
    if (std::exchange(copy.staged_term, term) != term) copy.staged = 0;
    copy.staged = std::min(copy.staged + load_.copy_rate, SizeOf(shard));
  }
  if (one.Used() > std::max(before, one.size() + RecentGrowth())) {
    violations_.push_back(absl::StrCat("a copy of shard ", shard,
                                       " fills the disk of server ", server));
  }
  if (catches_up || copy.staged < SizeOf(shard)) return catches_up;
  copy = shards_[shard];
  ++tally_.checkpoints;
  return true;
}

// As LeftoverCopies does.
void DiskFleet::DeleteOldCopies(uint32_t server) {
  Disk& one = disk(server);
  const ServerRoom room = RoomOf(server);
  for (auto next = one.copies.begin(); next != one.copies.end();) {
    const ShardId shard = next->first;
    Copy& copy = (next++)->second;
    const ReplicaSet& set = sets_->sets()[shard];
    if (MemberOf(set, server) || NamesServer(set.learners, server)) continue;
    copy.staged = 0;
    const bool is_discarded = room.discarded.contains(shard);
    const size_t needed =
        is_discarded ? MinInSync(options_.replicas) : options_.replicas;
    const bool is_unneeded = !one.drained && CountLive(set) >= needed &&
                             CountLive(set) == set.in_sync.size();
    copy.unneeded_for = is_unneeded ? copy.unneeded_for + 1 : 0;
    if (copy.lsn > 0 && copy.unneeded_for < (room.needs_room ? 3 : 30))
      continue;
    tally_.discarded += is_discarded;
    one.copies.erase(shard);
    changed_at_ = now_;
  }
}

bool DiskFleet::IsUp(const ServerLife& life) const {
  const Disk& one = disks_.at(life.server);
  return one.up && one.incarnation == life.incarnation;
}

ServerRoom DiskFleet::RoomOf(uint32_t server) const {
  const auto& rooms = sets_->rebalancer().rooms();
  return rooms.contains(server) ? rooms.at(server) : ServerRoom();
}

size_t DiskFleet::CountLive(const ReplicaSet& set) const {
  return std::ranges::count_if(
      set.in_sync, [this](const ServerLife& life) { return IsUp(life); });
}

int64_t DiskFleet::SumCurrentSizes(const Disk& one) const {
  int64_t bytes = 0;
  for (const auto& [shard, copy] : one.copies) bytes += SizeOf(shard);
  return bytes;
}

int DiskFleet::CountHeld(uint32_t server) const {
  return static_cast<int>(std::ranges::count_if(
      sets_->sets(),
      [&](const ReplicaSet& set) { return NamesServer(set.in_sync, server); }));
}

int DiskFleet::CountLearners() const {
  size_t count = 0;
  for (const ReplicaSet& set : sets_->sets()) count += set.learners.size();
  return static_cast<int>(count);
}

int DiskFleet::CountMissing() const {
  size_t count = 0;
  for (const ReplicaSet& set : sets_->sets()) {
    count +=
        options_.replicas - std::min<size_t>(CountLive(set), options_.replicas);
  }
  return static_cast<int>(count);
}

std::string DiskFleet::Describe() const {
  const Rebalancer& rebalancer = sets_->rebalancer();
  std::string text = absl::StrCat("at ", absl::FormatDuration(now_), "\n");
  for (const auto& [id, one] : disks_) {
    absl::StrAppend(
        &text, "  server ", id, " ", one.zone, ": ", one.Used(), " of ",
        one.capacity, ", share ", rebalancer.planner().shares().Of(id),
        ", lacks ", RoomOf(id).lacking_bytes, one.up ? "" : ", down",
        one.drained ? ", drained" : "", one.full ? ", full" : "", "\n");
  }
  for (ShardId shard = 0; shard < shards_.size(); ++shard) {
    const ReplicaSet& set = sets_->sets()[shard];
    absl::StrAppend(&text, "  shard ", shard, " of ", SizeOf(shard), ":");
    for (const auto& [id, one] : disks_) {
      const bool learns = NamesServer(set.learners, id);
      if (!one.copies.contains(shard) && !learns) continue;
      const char* role = learns ? "learner" : "old";
      if (MemberOf(set, id)) role = id == set.primary ? "primary" : "backup";
      absl::StrAppend(&text, " ", role, " ", id, ",");
    }
    absl::StrAppend(&text, " leaving ", set.leaving, ", plan ",
                    absl::StrJoin(rebalancer.planner().ServersOf(shard), " "),
                    "\n");
  }
  return text;
}

}  // namespace paramo::sim
