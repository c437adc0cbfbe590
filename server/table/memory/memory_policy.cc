#include "server/table/memory/memory_policy.h"

#include <algorithm>
#include <cmath>

#include "common/base/limits.h"
#include "common/base/resources.h"

namespace paramo {
namespace {

constexpr uint64_t kMebibyte = uint64_t{1} << 20;

// Code, stacks, the log's buffer, flushes, merges and requests.
constexpr uint64_t kPlannedBaseBytes = uint64_t{256} << 20;
// The first eviction starts flushes and merges, which a server that has only
// grown so far has not measured.
constexpr uint64_t kLeastBaseBytes = uint64_t{96} << 20;
constexpr uint64_t kFlushBytesMax = uint64_t{128} << 20;
// What snapshots, copies and requests that are not admitted yet may allocate
// before rows have made room.
constexpr uint64_t kLeastSuddenBytes = uint64_t{80} << 20;
// The requests of a burst that are admitted before a measurement shows them.
constexpr uint64_t kBurstBytesMax = uint64_t{128} << 20;
// Further threads read further messages at once, before any can be refused.
constexpr uint64_t kThreadBytes = 4 * kMebibyte;
constexpr int kThreadsInBurstBytes = 2;
// The distance between the level of the rows and the marks of admission.
constexpr uint64_t kMarkBytes = uint64_t{16} << 20;

constexpr int kRowsGrowPercent = 85;
constexpr int kRowsShrinkPercent = 87;
constexpr int kSlowPercent = 90;
constexpr int kCriticalPercent = 93;

constexpr double kUseHalfLifeSeconds = 10;
// A backup sees no pulls, and so has half the use of its primary.
constexpr double kSimilarUseRatio = 4;
constexpr double kNoticedWeightRatio = 1.25;
// Evicting from a pool of one block would free little, and would slow down each
// request of its shard.
constexpr uint64_t kSmallPoolBytes = uint64_t{64} << 10;

uint64_t Minus(uint64_t bytes, uint64_t taken) {
  return bytes - std::min(bytes, taken);
}

// The bytes in the process at a mark of `percent`. All marks move down together
// if the messages of a lasting burst would not fit above that of slow
// admission.
uint64_t MarkAt(const MemoryPlan& plan, int percent) {
  const uint64_t arriving = Minus(plan.sudden, kLeastSuddenBytes) / 3 * 2;
  return plan.Percent(percent) -
         Minus(arriving, plan.Percent(100 - kSlowPercent));
}

// The part of a budget that changed records may fill.
uint64_t RoomForChanges(const PoolState& pool) {
  return std::max(Minus(pool.budget, pool.kept), pool.budget / 2);
}

}  // namespace

BufferPlan BufferPlan::Of(uint64_t limit) {
  // The largest message, with the read blocks that it pins.
  constexpr uint64_t kOneMessage = kMessageBytesMax + 8 * kMebibyte;
  const auto part = [limit](uint64_t divisor, uint64_t min, uint64_t max) {
    return std::clamp(limit / divisor / kMebibyte * kMebibyte, min, max);
  };
  // A client fills its lane before the server can refuse the request, so all
  // lanes must fit between the marks of admission and the limit.
  const uint64_t lanes = limit / 16;
  const uint64_t lane = part(256, 8 * kMebibyte, kShmLaneBytes);
  return {.held = part(8, kOneMessage, kHeldBytesDefault),
          .replies = part(8, kOneMessage, kReplyBytesDefault),
          .receive = part(4, 2 * kOneMessage, kReceiveBytesDefault),
          .log = part(16, kMessageBytesMax, kLogBufferBytesDefault),
          .log_segment = part(32, 8 * kMebibyte, kLogSegmentBytesDefault),
          .store_batch = std::min(limit / 32, 64 * kMebibyte),
          .store_batches = limit / 32,
          .hints = limit / 64,
          .free_heap = std::min(limit / 8, 512 * kMebibyte),
          // Each arena keeps up to 64 MiB of free memory.
          .heap_arenas = std::max<uint64_t>(limit / (1024 * kMebibyte), 1),
          .lane = lane,
          .lane_count = std::clamp<uint64_t>(lanes / lane, 1, kShmLanesMax)};
}

MemoryPlan MemoryPlan::Of(uint64_t limit, int threads) {
  MemoryPlan plan = {.limit = limit};
  plan.rows = std::max(Minus(limit / 5 * 4, kPlannedBaseBytes), limit / 8);
  plan.overdraft = std::min(plan.rows / 2, limit / 12);
  plan.indexes = plan.rows / 5 * 2;
  plan.others = kLeastBaseBytes + std::min(limit / 16, kFlushBytesMax);
  const BufferPlan buffers = BufferPlan::Of(limit);
  const auto further_threads =
      static_cast<uint64_t>(std::max(threads - kThreadsInBurstBytes, 0));
  const uint64_t burst = buffers.lane * buffers.lane_count +
                         std::min(limit / 8, kBurstBytesMax) +
                         std::min(further_threads * kThreadBytes, limit / 8);
  plan.sudden = std::max(burst, kLeastSuddenBytes);
  plan.level = std::min(MarkAt(plan, kRowsGrowPercent),
                        Minus(limit, plan.sudden + kMarkBytes));
  return plan;
}

uint64_t MemoryPlan::LimitFor(uint64_t row_bytes) {
  return std::min((row_bytes + kPlannedBaseBytes + 3) / 4 * 5, 8 * row_bytes);
}

// The plan leaves much room for buffers. Rows beyond the plan are in that room,
// so requests must wait until those rows have left.
AdmissionMarks MemoryPlan::MarksFor(uint64_t row_bytes) const {
  const AdmissionMarks marks = {MarkAt(*this, kSlowPercent),
                                MarkAt(*this, kCriticalPercent)};
  if (row_bytes <= rows + overdraft / 4) return marks;
  // Changed rows within the overdraft are no reason to wait.
  const uint64_t slow =
      std::max(Minus(limit, sudden), rows + overdraft + others);
  return {std::min(marks.slow, slow),
          std::min(marks.critical, slow + kMarkBytes)};
}

// Free blocks and free heap would otherwise count as a need of the process.
bool CapacityPolicy::WantsRelease(const Reading& now) const {
  return now.process > (now.rows > plan_.rows
                            ? plan_.level
                            : MarkAt(plan_, kRowsShrinkPercent));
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
  if (now.process > MarkAt(plan_, kRowsShrinkPercent)) {
    capacity = std::min(capacity, shrunk);
  } else if (now.process < MarkAt(plan_, kRowsGrowPercent)) {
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

double FadingOf(uint64_t used_bytes, uint64_t capacity) {
  const double by_use = 2 * static_cast<double>(used_bytes) /
                        static_cast<double>(std::max<uint64_t>(capacity, 1));
  return std::exp2(-std::min(1 / kUseHalfLifeSeconds, by_use));
}

void PoolWeight::Weigh(Pool pool, double busiest_keys) {
  // Dense layers have few keys, but every step uses all of them.
  const double enough_keys = std::min(busiest_keys / kSimilarUseRatio,
                                      static_cast<double>(pool.records));
  const double part = pool.demand <= kSmallPoolBytes
                          ? 1
                          : std::min(1.0, keys_ / std::max(enough_keys, 1.0));
  held_ = std::max({held_, part * kFull, 1.0});
  if (held_ >= kFull || held_ > value_ * kNoticedWeightRatio ||
      held_ < value_ / kNoticedWeightRatio) {
    value_ = static_cast<uint32_t>(std::lround(held_));
  }
}

uint64_t ComputeShare(std::vector<PoolClaim> claims, uint64_t room) {
  // Whole pools come first, in the order of their demand for a unit of weight.
  std::ranges::sort(claims, [](const PoolClaim& a, const PoolClaim& b) {
    return a.demand * b.weight < b.demand * a.weight;
  });
  uint64_t weights = 0;
  for (const PoolClaim& claim : claims) weights += claim.weight;
  for (const PoolClaim& claim : claims) {
    const uint64_t share = room * PoolWeight::kFull / weights;
    if (claim.demand > ShareOfWeight(share, claim.weight)) return share;
    room -= claim.demand;
    weights -= claim.weight;
  }
  return kUnlimited;
}

uint64_t ShareOfWeight(uint64_t full_share, uint32_t weight) {
  return full_share == kUnlimited ? kUnlimited
                                  : full_share * weight / PoolWeight::kFull;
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
