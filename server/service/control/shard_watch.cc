#include "server/service/control/shard_watch.h"

#include <algorithm>
#include <span>
#include <utility>

#include "server/shard/shard.h"

namespace paramo {
namespace {

// A waiting shard ticks every 50 ms. A longer gap is a pause of the process.
constexpr absl::Duration kShardTickGapMax = absl::Milliseconds(250);

}  // namespace

void ShardWatch::Sample(const Shard& shard, absl::Duration now) {
  PerShard& state = shards_[shard.id()];
  state.loads.Sample(!shard.loader().waiting().empty(),
                     shard.loader().fetches_started(),
                     std::min(now - state.sampled_at, kShardTickGapMax));
  state.sampled_at = now;
  const Replica::Waits waits = shard.replica().waits();
  OwnWait longest;
  longest.Note(waits.log, "its log is not being written");
  longest.Note(waits.promise, "its metadata is not being written");
  longest.Note(waits.rows, "committed pushes are not being applied");
  longest.Note(waits.room, "it has no room for replicated pushes");
  longest.Note(state.loads.waited(), "evicted rows are not being read");
  const bool awaits_others =
      waits.peers >= kReportedWaitMin || shard.is_held_for_cut();
  if (longest.waited < kReportedWaitMin && !awaits_others) return;
  MutexLock lock(mu_);
  findings_.longest.Note(longest.waited, longest.cause);
  findings_.awaits_others |= awaits_others;
}

ShardWatch::Findings ShardWatch::Take(std::span<Shard* const> shards,
                                      absl::Duration elapsed) {
  Findings findings;
  {
    MutexLock lock(mu_);
    findings = std::exchange(findings_, {});
  }
  for (const Shard* shard : shards) {
    StallWatch& watch = shards_[shard->id()].strand;
    watch.Sample(shard->strand().busy(), shard->strand().tasks_run(), elapsed);
    findings.longest.Note(watch.waited(), "the thread of a shard is stuck");
  }
  const uint64_t steps = apply_steps_.load(std::memory_order_relaxed);
  apply_.Sample(steps % 2 == 1, steps, elapsed);
  findings.longest.Note(apply_.waited(),
                        "the cluster state is not being stored");
  return findings;
}

}  // namespace paramo
