#include "server/service/storage/memory_governor.h"

#include <algorithm>
#include <utility>

namespace paramo {
namespace {

constexpr int kRowsGrowPercent = 85;
constexpr int kRowsShrinkPercent = 87;
constexpr int kAdmitPercent = 90;
constexpr int kCriticalPercent = 93;

constexpr absl::Duration kPeriod = absl::Milliseconds(200);

// A push also takes memory in the log, in new rows and in a flush.
constexpr uint64_t kGrowthPerAdmittedByte = 8;

// Clean rows give up 5 % of the limit a second. Dirty rows wait for the disk.
constexpr double kSlowLimitsPerSecond = 0.02;
constexpr double kSlowBytesPerSecondMin = 32 << 20;
constexpr double kCriticalSlowdown = 8;

}  // namespace

MemoryGovernor::MemoryGovernor(Context context)
    : context_(std::move(context)) {}

void MemoryGovernor::Start() {
  thread_.Start("memory-governor", [this] {
    Rebalance();
    return kPeriod;
  });
}

void MemoryGovernor::Rebalance() {
  const uint64_t high = Percent(kRowsShrinkPercent);
  uint64_t used = Measure();
  if (used > high) {
    context_.release_free();
    used = Measure();
  }
  RowMemory& rows = context_.rows;
  uint64_t capacity = rows.capacity();
  const uint64_t in_rows = rows.used();
  const uint64_t shrunk = in_rows - std::min(in_rows, rows.overdraft() / 4);
  if (used > high) {
    capacity = std::min(capacity, shrunk);
  } else if (used < Percent(kRowsGrowPercent)) {
    capacity += Percent(1) / 4;
  }
  const uint64_t sessions = context_.sessions ? context_.sessions() : 0;
  // Rows make room for sessions in the same small steps.
  const uint64_t beside_sessions =
      rows.capacity_max() - std::min(rows.capacity_max(), sessions);
  capacity = std::min(capacity, std::max(beside_sessions, shrunk));
  rows.SetCapacity(
      std::min(std::max(capacity, RowCapacityMin()), rows.capacity_max()));
}

uint64_t MemoryGovernor::RowCapacityMin() const {
  return std::max(context_.rows.capacity_max() / 2, context_.limit_bytes / 8);
}

bool MemoryGovernor::AdmitMeasured(uint64_t bytes) {
  // The measurement includes this request and its reply.
  const uint64_t used = Measure();
  if (used <= Percent(kAdmitPercent)) return true;
  double rate = std::max(
      kSlowBytesPerSecondMin,
      kSlowLimitsPerSecond * static_cast<double>(context_.limit_bytes));
  // Waiting longer helps only while rows can make room.
  const RowMemory& rows = context_.rows;
  if (used > Percent(kCriticalPercent) && rows.capacity() > RowCapacityMin()) {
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
  const uint64_t room = std::max(Percent(kAdmitPercent), used) - used;
  credit_.store(static_cast<int64_t>(room / kGrowthPerAdmittedByte),
                std::memory_order_relaxed);
  return used;
}

}  // namespace paramo
