// What a process fails to do at the moment: requests that it refuses, and work
// that makes no progress. The health checks and the alerts are based on it.
#pragma once

#include <array>
#include <atomic>
#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/strings/string_view.h"
#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "common/health/observation.h"

namespace paramo::health {

enum class Activity : uint8_t {
  // Clients wait for these.
  kPush,
  kPull,
  kScan,     // key listings, searches and other calls beside the data path
  kWaiting,  // requests that the server has accepted and not answered
  // Background work.
  kMerge,
  kCopy,
  kCatchUp,
  kDrain,
  kFailover,
};
inline constexpr size_t kActivityCount = 9;

const char* ActivityName(Activity activity);
inline bool AffectsClients(Activity activity) {
  return activity <= Activity::kWaiting;
}

// The unit that fails or succeeds, such as one push that a client retries.
struct Work {
  Activity activity;
  uint32_t shard = 0;
  uint64_t id = 0;  // its meaning is up to the caller

  friend auto operator<=>(const Work&, const Work&) = default;
};

// The patience with background work that is retried every few seconds.
inline constexpr absl::Duration kRetryPatience = absl::Seconds(10);

// One per process. Threads: any.
//
// Invariants
//   1. Work is in trouble once its failures span their `patience`.
//   2. Only a success of the same work, Forget, or kLinger without a failure
//      ends that.
//   3. An activity is logged when its first work gets into trouble, and by
//      the first Update after its last one has recovered.
class Troubles {
 public:
  // Long enough to look at the cluster after a client has given up, and for a
  // scrape every 15 s to see it.
  static constexpr absl::Duration kLinger = absl::Seconds(30);
  // Beyond this, only failures without patience are recorded for new work.
  static constexpr size_t kWorkMax = 4096;

  explicit Troubles(const Clock& clock) : clock_(clock) {}

  // A `patience` of zero or less makes it a trouble at once.
  void NoteFailure(const Work& work, absl::string_view cause,
                   absl::Duration patience);

  // Takes no lock unless this work, or work with the same hash, has failed.
  void NoteSuccess(const Work& work) {
    if (failing_[BucketOf(work)].load(std::memory_order_relaxed) > 0) {
      Remove(work);
    }
  }

  // Drops failures whose cause is known to be gone.
  void Forget(absl::FunctionRef<bool(const Work&)> matches);

  // Drops old failures, and returns one entry for each activity in trouble.
  std::vector<Trouble> Update();

 private:
  struct Failures {
    absl::Duration first;
    absl::Duration last;
    uint64_t count = 0;
    bool is_trouble = false;
    std::string cause;  // of the last one, if it is a trouble
  };

  static size_t BucketOf(const Work& work) {
    const uint64_t sum = work.id + (uint64_t{work.shard} << 40) +
                         (static_cast<uint64_t>(work.activity) << 32);
    return (sum * 0x9e3779b97f4a7c15) >> (64 - kBucketBits);
  }
  void Remove(const Work& work);
  void RemoveIf(absl::FunctionRef<bool(const Work&, const Failures&)> matches)
      ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  static constexpr int kBucketBits = 10;

  const Clock& clock_;
  // Entries of work_ by bucket. Written under mu_. Relaxed: a retry follows its
  // failure by a round trip.
  std::array<std::atomic<uint16_t>, size_t{1} << kBucketBits> failing_{};

  Mutex mu_;
  std::map<Work, Failures> work_ ABSL_GUARDED_BY(mu_);
  std::array<bool, kActivityCount> logged_ ABSL_GUARDED_BY(mu_) = {};
};

}  // namespace paramo::health
