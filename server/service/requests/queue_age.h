// Admission by age. Who reads a request handles it, so requests queue only for
// shards that others are busy on; when they have waited long for those, more
// come than can be done. What comes then is refused, and clients hold back
// instead of waiting in the queue.
#pragma once

#include <atomic>
#include <cstdint>

#include "absl/time/time.h"
#include "common/base/limits.h"

namespace paramo {

// Threads: any.
class QueueAge {
 public:
  // A shard begins with a section that has waited for it so long. Whoever tries
  // again after kRetryAfterMs is let in, unless somebody else says so
  // meanwhile.
  void Note(absl::Duration waited, absl::Duration now) {
    if (waited <= absl::Milliseconds(kQueueAgeMaxMs)) return;
    const absl::Duration until = now + absl::Milliseconds(kRetryAfterMs);
    refuse_until_ns_.store(absl::ToInt64Nanoseconds(until),
                           std::memory_order_relaxed);
  }
  bool IsTooOld(absl::Duration now) const {
    return absl::ToInt64Nanoseconds(now) <
           refuse_until_ns_.load(std::memory_order_relaxed);
  }

 private:
  std::atomic<int64_t> refuse_until_ns_{0};  // steady time; tells nothing else
};

}  // namespace paramo
