// Decides which shards get a tick, so that a shard with nothing to do costs
// nearly nothing. A shard is *active* if it is busy, or has run a task since
// its last tick. Otherwise it *rests*.
//
//   active and hurried   every 10 ms   takeovers, copies, eviction, expiry
//   active               every 50 ms   deadlines, silence, the commit point
//   resting              every second  checksums, idle sessions
//
// The periods are aligned, so the shards share one message for each peer.
// A shard gets no tick until its previous tick has finished. Otherwise, ticks
// that take longer than the period would fill the shard's strand without limit.
#pragma once

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <vector>

#include "absl/time/time.h"
#include "common/base/ids.h"
#include "server/shard/tick_need.h"

namespace paramo {

// Threads: NoteTick on the shard's strand, and the other methods on one thread.
class TickSchedule {
 public:
  static constexpr absl::Duration kHurriedPeriod = absl::Milliseconds(10);
  static constexpr absl::Duration kActivePeriod = absl::Milliseconds(50);
  static constexpr absl::Duration kRestingPeriod = absl::Seconds(1);

  // What the state of the whole server requires.
  struct Demands {
    bool hurries_all = false;
    absl::Duration resting_period = kRestingPeriod;
  };

  explicit TickSchedule(size_t shards) : shards_(shards) {}

  // Begins a turn of the timer at steady time `now`.
  void BeginTurn(absl::Duration now, const Demands& demands);
  // Returns whether the shard gets a tick in this turn. `tasks_run` is the
  // number of tasks that its strand has completed. After true, the caller must
  // post a tick, which calls NoteTick.
  bool ClaimTick(ShardId shard, uint64_t tasks_run);
  // Returns the time from `now` until the next turn.
  absl::Duration NextWait(absl::Duration now) const;

  // Call this at the end of a tick. `tasks_run` includes that tick.
  void NoteTick(ShardId shard, TickNeed need, uint64_t tasks_run);

 private:
  // Relaxed, because an outdated value only delays a tick by one period.
  struct PerShard {
    std::atomic<uint64_t> tasks_run{0};
    std::atomic<bool> busy{true};
    std::atomic<bool> hurried{true};
  };

  std::vector<PerShard> shards_;
  absl::Duration turn_at_;
  bool hurries_all_ = false;  // in this turn, as are the next two
  bool ticks_active_ = false;
  bool ticks_resting_ = false;
  absl::Duration hurried_at_ = -absl::InfiniteDuration();
};

}  // namespace paramo
