#include "server/service/ticks/tick_schedule.h"

#include <utility>

namespace paramo {
namespace {

// The timer keeps the short period for this long after a hurried shard's tick,
// because the shard's next request is then likely to come soon.
constexpr absl::Duration kHurryLingers = absl::Milliseconds(200);

// The value of PerShard::tasks_run from ClaimTick until NoteTick.
constexpr uint64_t kTickQueued = UINT64_MAX;

}  // namespace

void TickSchedule::BeginTurn(absl::Duration now, const Demands& demands) {
  const absl::Duration before = std::exchange(turn_at_, now);
  const auto has_begun = [&](absl::Duration period) {
    return absl::Floor(now, period) != absl::Floor(before, period);
  };
  hurries_all_ = demands.hurries_all;
  ticks_active_ = has_begun(kActivePeriod);
  ticks_resting_ = has_begun(demands.resting_period);
}

bool TickSchedule::ClaimTick(ShardId shard, uint64_t tasks_run) {
  PerShard& state = shards_[shard];
  const uint64_t after_tick = state.tasks_run.load(std::memory_order_relaxed);
  const bool active =
      state.busy.load(std::memory_order_relaxed) || tasks_run != after_tick;
  const bool hurried =
      active && (hurries_all_ || state.hurried.load(std::memory_order_relaxed));
  if (hurried) hurried_at_ = turn_at_;
  const bool due = hurried || ticks_resting_ || (active && ticks_active_);
  if (!due || tasks_run < after_tick) return false;
  state.tasks_run.store(kTickQueued, std::memory_order_relaxed);
  return true;
}

absl::Duration TickSchedule::NextWait(absl::Duration now) const {
  const absl::Duration period =
      now - hurried_at_ < kHurryLingers ? kHurriedPeriod : kActivePeriod;
  return period - now % period;
}

void TickSchedule::NoteTick(ShardId shard, TickNeed need, uint64_t tasks_run) {
  PerShard& state = shards_[shard];
  state.tasks_run.store(tasks_run, std::memory_order_relaxed);
  state.busy.store(need.busy, std::memory_order_relaxed);
  state.hurried.store(need.hurried, std::memory_order_relaxed);
}

}  // namespace paramo
