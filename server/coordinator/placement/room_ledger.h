// The bytes that each server holds and expects, and the one rule that admits a
// copy (docs/internals/placement.md).
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include "absl/functional/function_ref.h"
#include "server/coordinator/placement/cluster_facts.h"

namespace paramo {

enum class CopyClaim {
  kOrdinary,
  // It replaces an old copy on a running server, and so adds nothing to the
  // cluster. In a crowded cluster, it may make a server fuller than the
  // average.
  kRelocated,
  // These may use the whole capacity.
  kReturning,  // the server gets back a replica that its shard lacks
  kBlocked,    // the shard accepts no pushes without the copy
};

struct CopyAdmission {
  bool fits = true;
  int64_t lacking_bytes = 0;  // of disk; 0 if a report is outstanding
};

// The outdated copies that are deleted to make room, by shard and server.
using DiscardedCopies = std::set<std::pair<ShardId, uint32_t>>;

// Lives for one decision of the Rebalancer, and includes the actions of that
// decision so far. `facts` must not change meanwhile.
class RoomLedger {
 public:
  // Of one server, in bytes of rows.
  struct Use {
    int64_t stored = 0;    // once the copies under way are complete
    int64_t staying = 0;   // once moves have ended and replicas are back
    int64_t incoming = 0;  // still to be written
    int64_t unneeded = 0;  // in old copies that the server will delete
    int64_t refused = 0;   // see NoteRefused
    int replicas = 0;      // with the next two
    int learners = 0;
    int leaving = 0;
  };

  // `forgets_copies` seeds a bug for tests: learners take no room.
  RoomLedger(const ClusterFacts& facts, DiscardedCopies discarded,
             bool forgets_copies);

  // Decides whether a copy of the shard may start on the server. Every repair,
  // drain and move asks here. A server that reports no sizes always has room.
  CopyAdmission Admit(ShardId shard, uint32_t server, CopyClaim claim) const;
  // Whether a copy under way must end, because the room has gone since.
  bool HasLostRoom(ShardId shard, uint32_t server) const;
  // Counts a copy that does not fit, so that later refusals give the sum.
  void NoteRefused(ShardId shard, uint32_t server);
  void ForgetRefused();
  // The server will delete its old copy, although the shard lacks a replica.
  void NoteDiscarded(ShardId shard, uint32_t server);
  bool IsDiscarded(ShardId shard, uint32_t server) const {
    return discarded_.contains({shard, server});
  }
  const DiscardedCopies& discarded() const { return discarded_; }

  void Apply(const ReplicaAction& action);
  // Undoes the action and returns false, unless `helps` is true after it.
  bool ApplyIf(const ReplicaAction& action, absl::FunctionRef<bool()> helps);
  const ReplicaSet& set(ShardId shard) const;
  const std::vector<ReplicaAction>& actions() const { return actions_; }

  const Use& UseOf(uint32_t server) const { return uses_.at(server); }
  int64_t SizeOf(ShardId shard) const { return sizes_[shard]; }
  // The memory for rows that one replica of an average shard needs. Empty if
  // only servers that do not report it have shards.
  std::optional<int64_t> EstimateShardMemory() const;
  // Null unless the server has reported an intact copy of this history.
  const StorageNews::Copy* FindCopy(ShardId shard, uint32_t server) const;
  // Whether a running server that is not full has an old copy of the shard, or
  // has discarded one.
  bool HasIdleCopy(ShardId shard) const;
  // The bytes of log that the server needs; empty if it needs a checkpoint.
  std::optional<int64_t> EstimateCatchUp(ShardId shard, uint32_t server) const;
  // The bytes that a copy to the server has yet to add to its disk.
  int64_t EstimateWrites(ShardId shard, uint32_t server) const;
  bool WouldEvict(ShardId shard, uint32_t server) const;
  // The fraction of the capacity that the staying rows take.
  double FillOf(uint32_t server) const;
  // A quick test before Admit, for ordinary copies.
  bool MayHaveRoom(uint32_t server) const {
    return FillOf(server) < copy_fill_;
  }
  // Whether the server should give up a replica to make room.
  bool NeedsRelief(uint32_t server) const {
    return FillOf(server) > relief_fill_;
  }
  // The disk space that would bring the server within the limit of copies.
  int64_t ComputeShortfall(uint32_t server) const;
  // Whether the largest shard would not fit.
  bool IsTight(uint32_t server) const;
  // By server, the disk space that it lacks after the worst loss of another.
  std::map<uint32_t, int64_t> ForecastLosses() const;

 private:
  const StorageNews::Copy* FindAnyCopy(ShardId shard, uint32_t server) const;
  int64_t GrowthOf(ShardId shard, uint32_t server) const;
  int64_t RoomOf(uint32_t server) const;
  void MeasureShards();
  void Count(ShardId shard, int sign);
  void ChooseFills();

  const ClusterFacts& facts_;
  const bool forgets_copies_;
  std::vector<int64_t> sizes_;                  // by shard
  std::vector<std::vector<uint32_t>> holders_;  // of any copy, by shard
  int64_t size_max_ = 0;
  // Fractions of a capacity: up to the first, a server gets ordinary copies.
  double copy_fill_ = 0;
  double relief_fill_ = 0;

  std::map<uint32_t, Use> uses_;
  std::map<ShardId, ReplicaSet> changed_;
  DiscardedCopies discarded_;
  std::vector<ReplicaAction> actions_;
};

}  // namespace paramo
