#include "common/clock/calendar.h"

#include <ctime>
#include <fstream>
#include <string>

#include "absl/strings/numbers.h"

namespace paramo {

// Abseil's clock would notice a step only seconds later.
Date ReadHostDate() {
  timespec now;
  clock_gettime(CLOCK_REALTIME, &now);
  return {.time = absl::TimeFromTimespec(now)};
}

uint64_t ReadHostId() {
  std::string uuid;
  std::ifstream("/proc/sys/kernel/random/boot_id") >> uuid;
  std::erase(uuid, '-');
  uint64_t id = 0;
  return absl::SimpleHexAtoi(uuid.substr(0, 2 * sizeof id), &id) ? id : 0;
}

Calendar::Calendar(const Clock& clock) : clock_(clock) {
  MoveTo(ReadHostDate().time);
}

Date Calendar::Now() const {
  const bool agreed = agreed_.load(std::memory_order_acquire);
  const int64_t offset_us = offset_us_.load(std::memory_order_relaxed);
  return {absl::FromUnixMicros(offset_us) + clock_.Now(), agreed};
}

void Calendar::Set(Date date, absl::Duration delay) {
  constexpr absl::Duration kJitter = absl::Seconds(1);
  if ((date.agreed || !was_agreed_) &&
      absl::AbsDuration(date.time - Now().time) > delay + kJitter) {
    MoveTo(date.time);
  }
  was_agreed_ |= date.agreed;
  agreed_.store(date.agreed, std::memory_order_release);
}

void Calendar::MoveTo(absl::Time time) {
  offset_us_.store(absl::ToUnixMicros(time - clock_.Now()),
                   std::memory_order_relaxed);
}

}  // namespace paramo
