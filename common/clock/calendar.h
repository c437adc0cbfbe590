// The date by which things are stamped and deleted (docs/internals/dates.md).
#pragma once

#include <atomic>
#include <cstdint>

#include "absl/time/time.h"
#include "common/clock/clock.h"

namespace paramo {

struct Date {
  absl::Time time;
  // Whether the majority of a cluster's hosts confirms `time`. Without that,
  // `time` alone is no reason to delete anything.
  bool agreed = false;

  uint32_t unix_seconds() const {
    return static_cast<uint32_t>(absl::ToUnixSeconds(time));
  }
};

// Returns this host's own date, which is never agreed.
Date ReadHostDate();

// Returns a number that is equal for all processes that share a kernel, and
// therefore a clock. Returns 0 if the kernel does not tell.
uint64_t ReadHostId();

// One process's view of the cluster's date. The date advances with the steady
// clock, so a change of the host's date has no effect.
//
// Threads: any for Now; one at a time for Set.
class Calendar {
 public:
  // Starts at the host's date. `clock` outlives this object.
  explicit Calendar(const Clock& clock);
  explicit Calendar(const Clock&& temporary) = delete;

  Date Now() const;

  // Follows `date`, which was read at most `delay` ago. Ignores a difference of
  // up to a second beyond `delay`, so that jitter does not reorder stamps. Once
  // a date was agreed, only another agreed date moves the calendar.
  void Set(Date date, absl::Duration delay = {});

 private:
  void MoveTo(absl::Time time);

  const Clock& clock_;
  bool was_agreed_ = false;
  std::atomic<int64_t> offset_us_{0};  // from steady time to Unix time
  std::atomic<bool> agreed_{false};    // released after offset_us_ is written
};

}  // namespace paramo
