#include "tests/sim/repair_scenario.h"

#include <algorithm>
#include <cstdio>
#include <random>
#include <string>

#include "absl/strings/str_cat.h"
#include "tests/sim/disk_fleet.h"

namespace paramo::sim {
namespace {

constexpr int64_t kShardBytes = 1'000'000;

class RepairScenario {
 public:
  RepairScenario(const Options& options, bool forget_copies)
      : traces_(options.trace),
        shares_hosts_(options.seed % 3 == 2),
        random_(options.seed),
        options_(DrawOptions(forget_copies)),
        fleet_(options_, options.seed),
        zones_(Between(0, 3)),
        is_unequal_(Between(0, 1) == 0) {}

  Result Run() {
    Fill();
    for (int64_t events = Between(3, 10); events > 0; --events) {
      const char* event = Disturb();
      ++result_.faults[event];
      fleet_.Run(static_cast<int>(Between(0, Between(0, 3) == 0 ? 80 : 8)));
      Trace(event);
    }
    Heal();
    Trace("the end");
    CheckEnd();
    for (const std::string& found : fleet_.violations()) Fail(found);
    result_.progress = {{"checkpoints", fleet_.tally().checkpoints},
                        {"catch-ups", fleet_.tally().catch_ups},
                        {"cancelled copies", fleet_.tally().cancelled},
                        {"discarded copies", fleet_.tally().discarded},
                        {"replicas without room", fleet_.CountMissing()}};
    return result_;
  }

 private:
  int64_t Between(int64_t low, int64_t high) {
    return low + static_cast<int64_t>(random_() % (high - low + 1));
  }
  void Fail(const std::string& what) {
    if (result_.violations.empty()) result_.violations.push_back(what);
  }
  void Trace(const char* event) const {
    if (traces_) std::printf("%s, %s", event, fleet_.Describe().c_str());
  }

  ReplicaSetsOptions DrawOptions(bool forget_copies) {
    ReplicaSetsOptions options;
    options.shard_count = 4 << Between(0, 3);
    options.replicas = Between(0, 1) == 0 ? 2 : Between(1, 3);
    options.servers_expected = Between(options.replicas, 10);
    options.balance_after = absl::Seconds(5);
    options.restart_grace = options.crash_grace =
        absl::Seconds(20) * Between(0, 2);
    options.forget_copies = forget_copies;
    return options;
  }

  void AddServer() {
    const int64_t zone =
        is_unequal_ ? Between(0, 5) : std::ssize(fleet_.disks());
    fleet_.Add(is_unequal_ ? capacity_ * Between(30, 200) / 100 : capacity_,
               zones_ == 0 ? "" : absl::StrCat("zone", zone % zones_),
               shares_hosts_ ? absl::StrCat("host", zone / 3) : "");
  }

  // The rows take 15% to 75% of the average capacity.
  void Fill() {
    capacity_ = kShardBytes * options_.shard_count * options_.replicas /
                options_.servers_expected * 100 / Between(15, 75);
    for (uint32_t i = 0; i < options_.servers_expected; ++i) AddServer();
    for (ShardId shard = 0; shard < options_.shard_count; ++shard) {
      const bool is_huge = Between(0, 40) == 0;
      fleet_.Resize(shard,
                    kShardBytes * (is_huge ? 400 : Between(90, 110)) / 100);
    }
    fleet_.load().copy_rate = kShardBytes / Between(1, 25);
    fleet_.load().log_seconds = Between(0, 100);
    fleet_.Run(3);
  }

  const char* Disturb() {
    const auto server =
        static_cast<uint32_t>(Between(1, std::ssize(fleet_.disks())));
    DiskFleet::Disk& disk = fleet_.disk(server);
    if (!disk.up) {
      fleet_.Start(server);
      return "restart";
    }
    switch (Between(0, 8)) {
      case 0:
        fleet_.Stop(server);
        return "stop";
      case 1:
        fleet_.Elect();
        return "election";
      case 2:
        AddServer();
        return "new server";
      case 3:
        fleet_.SetDrained(server, server != 1 && !disk.drained);
        return "drain or undrain";
      case 4:
        fleet_.load().growth = Between(0, kShardBytes / 100);
        return "growth";
      case 5:
        for (ShardId shard = 0; shard < options_.shard_count; ++shard) {
          fleet_.Resize(shard, fleet_.SizeOf(shard) / 2);
        }
        return "deleted rows";
      case 6:
        disk.capacity += disk.capacity / 2;
        return "larger disk";
      default:
        fleet_.Crash(server);
        return "crash";
    }
  }

  // One server may stay away for good.
  void Heal() {
    fleet_.load().growth = 0;
    bool may_stay_down = fleet_.disks().size() > 2 && Between(0, 1) == 0;
    for (const auto& [id, disk] : fleet_.disks()) {
      if (disk.up) continue;
      const uint32_t server = id;
      const bool is_needed =
          std::ranges::any_of(fleet_.sets().sets(), [&](const ReplicaSet& set) {
            return set.in_sync.size() == 1 && MemberOf(set, server);
          });
      if (is_needed || !std::exchange(may_stay_down, false)) fleet_.Start(id);
    }
    if (!fleet_.Settle()) Fail("the moves do not end");
  }

  void CheckEnd() {
    bool lacks_servers = false;
    for (ShardId shard = 0; shard < options_.shard_count; ++shard) {
      lacks_servers |= !CheckShard(shard);
    }
    const PendingMoves moves = fleet_.sets().CountMoves();
    if (!lacks_servers && moves.replicas + moves.primaries > 0) {
      Fail("moves are pending, but none is made");
    }
  }

  // Returns false if the shard lacks a replica because there is no server.
  bool CheckShard(ShardId shard) {
    const ReplicaSet& set = fleet_.sets().sets()[shard];
    const auto staying = std::ranges::count_if(set.in_sync, [&](auto& life) {
      return !fleet_.disk(life.server).drained;
    });
    const bool is_missing = staying < options_.replicas;
    bool has_server = false;
    int64_t lacking = 0;
    for (const auto& [id, disk] : fleet_.disks()) {
      if (!disk.up || disk.drained || MemberOf(set, id)) continue;
      has_server = true;
      lacking += fleet_.RoomOf(id).lacking_bytes;
      const bool has_room =
          disk.Used() + fleet_.SizeOf(shard) < disk.capacity * 65 / 100;
      const bool could_return =
          disk.copies.contains(shard) &&
          fleet_.CountLive(set) < options_.replicas &&
          fleet_.SumCurrentSizes(disk) < disk.capacity / 2;
      const DiskFleet::Disk& primary = fleet_.disk(set.primary);
      const bool could_relieve =
          has_room && primary.full && primary.zone == disk.zone;
      if (is_missing ? has_room || could_return : could_relieve) {
        Fail(absl::StrCat("shard ", shard, " needs the room on server ", id));
      }
    }
    if (is_missing && has_server && lacking == 0) {
      Fail(absl::StrCat("the room that shard ", shard, " lacks is not shown"));
    }
    return !is_missing || has_server;
  }

  const bool traces_;
  const bool shares_hosts_;
  std::mt19937_64 random_;
  const ReplicaSetsOptions options_;
  DiskFleet fleet_;
  const int64_t zones_;
  const bool is_unequal_;
  int64_t capacity_ = 0;  // of an average server
  Result result_;
};

}  // namespace

Result RunRepairScenario(const Options& options, bool forget_copies) {
  return RepairScenario(options, forget_copies).Run();
}

}  // namespace paramo::sim
