#include "tests/sim/late_replica.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "tests/sim/world.h"

namespace paramo::sim {

LateReplica::LateReplica(World& world)
    : world_(world),
      late_(*world.servers()[world.loop().Between(
          0, world.servers().size() - 1)]) {
  for (const auto& server : world.servers()) {
    if (server.get() != &late_) others_.push_back(server.get());
  }
}

void LateReplica::Run() {
  Loop& loop = world_.loop();
  Pass(loop.Between(1000, 1500) * kMilli);
  world_.coordinator().Kill();  // so it never learns of the next commits
  std::vector<Disk> copies;
  copies.reserve(others_.size());
  for (Server* server : others_) copies.push_back(server->disk());
  Pass(loop.Between(1, 100) * kMilli);
  if (world_.options().seed % 2 == 1) GoBack(copies);
  for (const auto& server : world_.servers()) server->Kill();
  // The end of a later run must not pass for proof.
  if (loop.Chance(0.5)) RestartOthers();
  world_.coordinator().Start();
  // More takeovers than a configuration remembers.
  for (uint64_t i = loop.Chance(0.3) ? 12 : 1; i > 0; --i) {
    RestartOthers();
    AwaitTakeovers();
  }
  late_.Start();
  Pass(3 * kSecond);
  CheckKept();
}

void LateReplica::GoBack(const std::vector<Disk>& copies) {
  std::map<ShardId, Lsn> ends;
  for (const Disk& copy : copies) {
    for (const auto& [shard, replica] : Disk(copy).Recover()) {
      ends[shard] =
          std::max(ends[shard], replica.applied.lsn + replica.tail.size());
    }
  }
  for (ShardId shard = 0; shard < world_.shards(); ++shard) {
    const ReplicaSet& set = world_.coordinator().stored(shard);
    if (!NamesServer(set.in_sync, late_.node())) continue;
    const Replica& primary =
        world_.servers()[set.primary - 1]->shard(shard)->replica();
    const Lsn lsn = primary.committed();
    if (lsn > ends[shard]) only_late_[shard] = {lsn, *primary.CrcOf(lsn)};
  }
  // The other invariants hold only for a shard with a single past.
  world_.checker().Suspend();
  for (size_t i = 0; i < others_.size(); ++i) others_[i]->GoBackTo(copies[i]);
}

void LateReplica::RestartOthers() {
  for (Server* server : others_) {
    server->Kill();
    server->Start();
  }
}

void LateReplica::AwaitTakeovers() {
  const auto is_served = [&](ShardId shard) {
    return std::ranges::any_of(others_, [&](Server* server) {
      HostedShard* host = server->shard(shard);
      return host != nullptr && host->replica().role() == Role::kPrimary;
    });
  };
  const Micros end = world_.loop().now() + 10 * kSecond;
  for (ShardId shard = 0; shard < world_.shards(); ++shard) {
    while (!is_served(shard) && world_.loop().Step(end)) {
    }
  }
}

void LateReplica::CheckKept() {
  for (const auto& [shard, record] : only_late_) {
    const Replica& replica = late_.shard(shard)->replica();
    if (replica.CrcOf(record.lsn) == record.crc &&
        world_.coordinator().stored(shard).conflicting.contains(late_.node())) {
      ++world_.result().progress["better copies kept"];
      continue;
    }
    world_.result().violations.push_back(absl::StrCat(
        "shard ", shard, ": the only copy of committed record ", record.lsn,
        " is not kept on server ", late_.node(), ": ", replica.Describe()));
  }
}

void LateReplica::Pass(Micros time) {
  const Micros end = world_.loop().now() + time;
  while (world_.loop().Step(end)) {
  }
}

}  // namespace paramo::sim
