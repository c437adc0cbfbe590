#include "server/service/storage/memory_governor.h"

#include <algorithm>
#include <utility>

#include "common/base/log.h"

namespace paramo {
namespace {

constexpr absl::Duration kPeriod =
    absl::Milliseconds(1000 / CapacityPolicy::kStepsPerSecond);

// A push also takes memory in the log, in new rows and in a flush.
constexpr uint64_t kGrowthPerAdmittedByte = 8;

// Clean rows give up 5 % of the limit a second. Dirty rows wait for the disk.
constexpr double kSlowLimitsPerSecond = 0.02;
constexpr double kSlowBytesPerSecondMin = 32 << 20;
constexpr double kCriticalSlowdown = 8;

}  // namespace

MemoryGovernor::MemoryGovernor(Context context)
    : context_(std::move(context)), policy_(context_.plan) {}

void MemoryGovernor::Start() {
  if (context_.measure() == 0) {
    LogWarning(
        "/proc/self/status shows no resident memory, so requests may take the "
        "server beyond its --memory-limit; mount /proc");
  }
  thread_.Start("memory-governor", [this] {
    Rebalance();
    return kPeriod;
  });
}

void MemoryGovernor::Rebalance() {
  CapacityPolicy::Reading now = Read();
  if (policy_.WantsRelease(now)) {
    context_.release_free();
    now = Read();
  }
  context_.rows.SetCapacity(policy_.Step(now));
  if (++steps_ % CapacityPolicy::kStepsPerSecond == 0) context_.rows.WeighUse();
}

CapacityPolicy::Reading MemoryGovernor::Read() {
  const RowMemory& rows = context_.rows;
  return {.process = Measure(),
          .rows = rows.used(),
          .reserved = rows.reserved(),
          .sessions = context_.sessions ? context_.sessions() : 0,
          .capacity = rows.capacity()};
}

bool MemoryGovernor::AdmitMeasured(uint64_t bytes) {
  // The measurement includes this request and its reply.
  const uint64_t used = Measure();
  if (used <= Marks().slow) return true;
  double rate =
      std::max(kSlowBytesPerSecondMin,
               kSlowLimitsPerSecond * static_cast<double>(context_.plan.limit));
  // Waiting longer helps only while rows can make room.
  const RowMemory& rows = context_.rows;
  if (used > Marks().critical && rows.capacity() > policy_.capacity_min()) {
    rate /= kCriticalSlowdown;
  }
  const absl::Duration now = context_.clock.Now();
  MutexLock lock(mu_);
  if (now < next_admission_) return false;
  next_admission_ = std::max(next_admission_, now - kPeriod) +
                    absl::Seconds(static_cast<double>(bytes) / rate);
  return true;
}

// Returns the bytes in use and renews the credit. The replies of waiting pulls
// are not resident yet, and all become so at once.
uint64_t MemoryGovernor::Measure() {
  const uint64_t used = context_.measure() + context_.replies.held();
  const uint64_t room = std::max(Marks().slow, used) - used;
  credit_.store(static_cast<int64_t>(room / kGrowthPerAdmittedByte),
                std::memory_order_relaxed);
  return used;
}

}  // namespace paramo
