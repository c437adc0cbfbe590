#include "server/service/storage/leftover_copies.h"

#include <algorithm>
#include <utility>

#include "common/base/fault_point.h"
#include "common/health/shard_health.h"
#include "common/routing/lineage.h"
#include "paramo/v1/cluster.pb.h"
#include "server/service/run_on.h"
#include "server/service/storage/process_memory.h"

namespace paramo {
namespace {

constexpr absl::Duration kLeftoverKept = absl::Seconds(30);
// A move may bring the shard back, and then needs only the missing records.
constexpr absl::Duration kLeftoverKeptDuringMoves = absl::Minutes(5);
constexpr absl::Duration kLeftoverCheckPeriod = absl::Seconds(1);
constexpr absl::Duration kLeftoverBusyPeriod = absl::Milliseconds(100);

absl::Duration FailureTimeoutOf(const v1::ClusterState& state) {
  return absl::Milliseconds(state.failure_detection().failure_timeout_ms());
}

// A server that is stalled by a full disk still has all its rows.
bool HoldsSafely(const v1::Server& holder, uint64_t incarnation,
                 ShardId shard) {
  const bool is_only_full = IsStalled(holder) && holder.room().disk_full();
  return IsUpAndReachable(holder) && holder.incarnation() == incarnation &&
         !holder.stopping() &&
         (holder.sickness() == v1::SICKNESS_NONE || is_only_full) &&
         !std::ranges::contains(holder.damaged_shards(), shard);
}

absl::Duration TimeToKeep(const v1::ClusterState& state, uint32_t server) {
  if (ServerOrDefault(state, server).room().needs_room()) {
    return FailureTimeoutOf(state);
  }
  return state.moves().replicas() > 0 ? kLeftoverKeptDuringMoves
                                      : kLeftoverKept;
}

}  // namespace

bool IsCopyUnneeded(const v1::ClusterState& state, ShardId shard,
                    uint32_t server) {
  if (std::cmp_greater_equal(shard, state.shards_size())) return false;
  const v1::Shard& set = state.shards(static_cast<int>(shard));
  const auto is_healthy_elsewhere = [&](const v1::Replica& replica) {
    return replica.server() != server &&
           HoldsSafely(ServerOrDefault(state, replica.server()),
                       replica.incarnation(), shard);
  };
  const v1::Server& self = ServerOrDefault(state, server);
  const bool is_discarded =
      std::ranges::contains(self.room().discarded_shards(), shard);
  const uint32_t needed = is_discarded ? set.min_insync() : state.replicas();
  return !set.fencing() && needed > 0 && !self.drained() &&
         !std::ranges::contains(set.learners(), server, &v1::Replica::server) &&
         std::cmp_greater_equal(set.in_sync_size(), needed) &&
         std::ranges::all_of(set.in_sync(), is_healthy_elsewhere);
}

void StateConfirmation::Note(uint64_t newest_version, absl::Duration sent_at) {
  if (newest_version == 0) return;  // the coordinator publishes no state
  MutexLock lock(mu_);
  version_ = newest_version;
  sent_at_ = sent_at;
}

bool StateConfirmation::IsRecent(const v1::ClusterState& state,
                                 absl::Duration now) const {
  MutexLock lock(mu_);
  return now - sent_at_ <= std::max(FailureTimeoutOf(state), absl::Seconds(1));
}

bool StateConfirmation::IsNewest(const v1::ClusterState& state) const {
  MutexLock lock(mu_);
  return state.version() >= version_;
}

bool LeftoverAges::Observe(const v1::ClusterState& state, ShardId shard,
                           uint32_t server, absl::Duration now) {
  const uint64_t run = StampOf(state).run;
  if (std::exchange(run_, run) != run || !confirmation_.IsRecent(state, now)) {
    contact_since_ = now;
    unneeded_.clear();
    return false;
  }
  if (!IsCopyUnneeded(state, shard, server)) {
    unneeded_.erase(shard);
    return false;
  }
  const Epoch epoch = state.shards(static_cast<int>(shard)).epoch();
  Since& since = unneeded_[shard];
  if (since.epoch != epoch) since = {epoch, now};
  // A new coordinator takes dead servers to be up for two failure timeouts.
  const bool is_due = now - since.time >= TimeToKeep(state, server) &&
                      now - contact_since_ >= 3 * FailureTimeoutOf(state);
  return confirmation_.IsNewest(state) &&
         (is_due || IsFaultPointHeld("server.leftover.due"));
}

LeftoverCopies::LeftoverCopies(const UsedShards& used,
                               const StateConfirmation& confirmation,
                               uint32_t server, const Clock& clock)
    : used_(used), server_(server), clock_(clock), ages_(confirmation) {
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
