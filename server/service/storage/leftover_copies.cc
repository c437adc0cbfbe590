#include "server/service/storage/leftover_copies.h"

#include <algorithm>
#include <utility>

#include "common/base/fault_point.h"
#include "common/health/shard_health.h"
#include "common/routing/capabilities.h"
#include "paramo/v1/cluster.pb.h"
#include "server/service/run_on.h"
#include "server/service/storage/process_memory.h"

namespace paramo {
namespace {

constexpr absl::Duration kLeftoverKept = absl::Seconds(30);
// A move may bring the shard back, and then needs only the missing records. But
// the moves may also be waiting for the room that the copy takes.
constexpr absl::Duration kLeftoverKeptDuringMoves = absl::Minutes(5);
constexpr absl::Duration kLeftoverCheckPeriod = absl::Seconds(1);
constexpr absl::Duration kLeftoverBusyPeriod = absl::Milliseconds(100);

const v1::Server& ServerOrDefault(const v1::ClusterState& state, uint32_t id) {
  const auto found = std::ranges::find(state.servers(), id, &v1::Server::id);
  return found == state.servers().end() ? v1::Server::default_instance()
                                        : *found;
}

}  // namespace

bool IsCopyUnneeded(const v1::ClusterState& state, ShardId shard,
                    uint32_t server) {
  if (std::cmp_greater_equal(shard, state.shards_size())) return false;
  const v1::Shard& set = state.shards(static_cast<int>(shard));
  const auto is_healthy_elsewhere = [&](const v1::Replica& replica) {
    const v1::Server& holder = ServerOrDefault(state, replica.server());
    return replica.server() != server && IsUpAndReachable(holder) &&
           holder.incarnation() == replica.incarnation() &&
           !holder.stopping() && holder.sickness() == v1::SICKNESS_NONE &&
           std::ranges::count(holder.damaged_shards(), shard) == 0;
  };
  return !set.fencing() && set.learners().empty() && state.replicas() > 0 &&
         std::cmp_greater_equal(set.in_sync_size(), state.replicas()) &&
         std::ranges::all_of(set.in_sync(), is_healthy_elsewhere) &&
         !ServerOrDefault(state, server).drained() &&
         HasCapability(ServerOrDefault(state, set.primary()),
                       Capability::kDeletedCopies);
}

bool LeftoverAges::Observe(const v1::ClusterState& state, ShardId shard,
                           uint32_t server, absl::Duration now) {
  if (!IsCopyUnneeded(state, shard, server)) {
    unneeded_.erase(shard);
    return false;
  }
  const Epoch epoch = state.shards(static_cast<int>(shard)).epoch();
  Since& since = unneeded_[shard];
  if (since.epoch != epoch) since = {epoch, now};
  const absl::Duration kept =
      state.moves().replicas() > 0 ? kLeftoverKeptDuringMoves : kLeftoverKept;
  return now - since.time >= kept || IsFaultPointHeld("server.leftover.due");
}

LeftoverCopies::LeftoverCopies(const UsedShards& used, uint32_t server,
                               const Clock& clock)
    : used_(used), server_(server), clock_(clock) {
  thread_.Start("leftovers", [this, was_deleting = false]() mutable {
    const bool is_deleting = DeleteNext();
    if (was_deleting && !is_deleting) ReleaseFreeMemory();
    was_deleting = is_deleting;
    return is_deleting ? kLeftoverBusyPeriod : kLeftoverCheckPeriod;
  });
}

void LeftoverCopies::SetState(std::shared_ptr<const v1::ClusterState> state) {
  MutexLock lock(mu_);
  state_ = std::move(state);
}

bool LeftoverCopies::DeleteNext() {
  std::shared_ptr<const v1::ClusterState> state;
  {
    MutexLock lock(mu_);
    state = state_;
  }
  if (state == nullptr || IsFaultPointHeld("server.leftover.step")) {
    return false;
  }
  bool is_deleting = false;
  for (Shard* shard : used_.List()) {
    const bool is_due =
        ages_.Observe(*state, shard->id(), server_, clock_.Now());
    if (!is_due || is_deleting) continue;
    const Epoch epoch = state->shards(static_cast<int>(shard->id())).epoch();
    RunOn(*shard, [&] {
      shard->DeleteLeftover(epoch);
      is_deleting = shard->checkpoints().wiping();
    });
  }
  return is_deleting;
}

}  // namespace paramo
