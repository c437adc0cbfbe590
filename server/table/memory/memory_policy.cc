#include "server/table/memory/memory_policy.h"

#include <algorithm>

#include "common/base/resources.h"

namespace paramo {
namespace {

// Code, stacks, the log's buffer, flushes, merges and requests.
constexpr uint64_t kPlannedBaseBytes = uint64_t{256} << 20;
// The first eviction starts flushes and merges, which a server that has only
// grown so far has not measured.
constexpr uint64_t kLeastBaseBytes = uint64_t{96} << 20;
constexpr uint64_t kFlushBytesMax = uint64_t{128} << 20;
// What snapshots, copies and requests that are not admitted yet may allocate
// before rows have made room.
constexpr uint64_t kSuddenBytes = uint64_t{80} << 20;
// The distance between the level of the rows and the marks of admission.
constexpr uint64_t kMarkBytes = uint64_t{16} << 20;

constexpr int kRowsGrowPercent = 85;
constexpr int kRowsShrinkPercent = 87;
constexpr int kSlowPercent = 90;
constexpr int kCriticalPercent = 93;

uint64_t Minus(uint64_t bytes, uint64_t taken) {
  return bytes - std::min(bytes, taken);
}

// The part of a budget that changed records may fill.
uint64_t RoomForChanges(const PoolState& pool) {
  return std::max(Minus(pool.budget, pool.kept), pool.budget / 2);
}

}  // namespace

MemoryPlan MemoryPlan::Of(uint64_t limit) {
  MemoryPlan plan = {.limit = limit};
  plan.rows = std::max(Minus(limit / 5 * 4, kPlannedBaseBytes), limit / 8);
  plan.overdraft = std::min(plan.rows / 2, limit / 12);
  plan.indexes = plan.rows / 5 * 2;
  plan.others = kLeastBaseBytes + std::min(limit / 16, kFlushBytesMax);
  plan.level = std::min(plan.Percent(kRowsGrowPercent),
                        Minus(limit, kSuddenBytes + kMarkBytes));
  return plan;
}

uint64_t MemoryPlan::LimitFor(uint64_t row_bytes) {
  return std::min((row_bytes + kPlannedBaseBytes + 3) / 4 * 5, 8 * row_bytes);
}

// The plan leaves much room for buffers. Rows beyond the plan are in that room,
// so requests must wait until those rows have left.
AdmissionMarks MemoryPlan::MarksFor(uint64_t row_bytes) const {
  const AdmissionMarks marks = {Percent(kSlowPercent),
                                Percent(kCriticalPercent)};
  if (row_bytes <= rows + overdraft / 4) return marks;
  const uint64_t slow = Minus(limit, kSuddenBytes);
  return {std::min(marks.slow, slow),
          std::min(marks.critical, slow + kMarkBytes)};
}

// Free blocks and free heap would otherwise count as a need of the process.
bool CapacityPolicy::WantsRelease(const Reading& now) const {
  return now.process > (now.rows > plan_.rows
                            ? plan_.level
                            : plan_.Percent(kRowsShrinkPercent));
}

uint64_t CapacityPolicy::Step(const Reading& now) {
  // A peak is forgotten at a quarter of a percent of the limit a second.
  const uint64_t forgotten = plan_.Percent(1) / 4 / kStepsPerSecond;
  others_peak_ = std::max(Minus(others_peak_, forgotten),
                          Minus(now.process, Minus(now.rows, now.reserved)));
  // Every change of the capacity makes all shards recompute their budgets.
  const uint64_t unit = plan_.Percent(1) / 2;
  const uint64_t spare =
      Minus(plan_.level, std::max(others_peak_, plan_.others)) / unit * unit;
  const uint64_t target = std::max(Minus(plan_.rows, now.sessions), spare);

  const bool hurries =
      now.capacity > plan_.rows && now.process > plan_.MarksFor(now.rows).slow;
  const uint64_t shrunk = Minus(now.rows, plan_.overdraft / (hurries ? 2 : 4));
  uint64_t capacity = now.capacity;
  if (now.process > plan_.Percent(kRowsShrinkPercent)) {
    capacity = std::min(capacity, shrunk);
  } else if (now.process < plan_.Percent(kRowsGrowPercent)) {
    capacity = std::max(capacity + plan_.Percent(1) / 4, spare);
  }
  capacity =
      std::min(capacity, std::max(target, std::min(shrunk, now.capacity)));
  return std::max(capacity, capacity_min());
}

uint64_t CapacityPolicy::capacity_min() const {
  return std::max(plan_.rows / 2, plan_.limit / 8);
}

uint64_t IndexBytesToCharge(const MemoryPlan& plan, uint64_t actual,
                            uint64_t needed) {
  return std::max(actual, std::min(needed, plan.indexes));
}

uint64_t ComputeShare(std::vector<uint64_t> demands, uint64_t room) {
  std::ranges::sort(demands);
  for (size_t i = 0; i < demands.size(); ++i) {
    const uint64_t share = room / (demands.size() - i);
    if (demands[i] > share) return share;
    room -= demands[i];
  }
  return kUnlimited;
}

// Multiples of the golden ratio spread evenly over [0, 1), and so does every
// second one of them.
uint64_t SlotsOfShare(SlotChoice choice, uint64_t serial) {
  const uint64_t fraction = serial * 0x9e3779b97f4a7c15 >> 48;  // of 2^16
  const uint64_t threshold = (choice.above - choice.below) * fraction >> 16;
  return choice.share - choice.below > threshold ? choice.above : choice.below;
}

FlushNeed NeedOfFlush(const PoolState& pool) {
  const uint64_t room = RoomForChanges(pool);
  if (pool.dirty > room - room / 8) return FlushNeed::kUrgent;
  return pool.dirty > room - room / 4 ? FlushNeed::kDue : FlushNeed::kNone;
}

uint64_t RecordsToStore(const PoolState& pool, bool takes_memory_back) {
  const uint64_t over = Minus(pool.size, pool.budget);
  // A flush collects a pool's records in several parts.
  if (over == 0 && pool.in_flush == 0 &&
      NeedOfFlush(pool) == FlushNeed::kNone) {
    return 0;
  }
  // Without a margin, each small push would create a file.
  const uint64_t turn = pool.budget / 16 + 1;
  const uint64_t needed = over == 0 ? 0 : Minus(over + turn, pool.in_flush);
  uint64_t ahead = Minus(pool.dirty, RoomForChanges(pool) / 2);
  if (takes_memory_back) ahead = std::min(ahead, Minus(turn, pool.in_flush));
  return std::max(needed, ahead);
}

}  // namespace paramo
