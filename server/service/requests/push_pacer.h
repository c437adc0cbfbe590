// Delays requests with pushes while storage is behind, so that clients slow
// down gradually instead of being refused.
#pragma once

#include <atomic>
#include <cstddef>
#include <deque>
#include <functional>
#include <thread>

#include "absl/time/time.h"
#include "common/base/mutex.h"
#include "common/clock/clock.h"
#include "common/metrics/metrics.h"

namespace paramo {

// A token bucket whose rate falls exponentially with the pressure, from 4 GB/s
// just above 0 to 1 MB/s at 1. Debt grows while that rate is too high, so the
// pressure settles where the rate is the one that storage sustains.
//
// Owned by the server. Threads: any; one internal thread, "push-pacer", runs
// the delayed requests in their order of arrival.
class PushPacer {
 public:
  PushPacer(const Clock& clock, MetricsRegistry& metrics);
  ~PushPacer() { Stop(); }

  // Bytes a second, for a pressure in (0, 1].
  static double RateAt(double pressure);

  // This server's own pressure, from 0 to 1.
  void SetPressure(double pressure);
  double own_pressure() const { return own_.load(std::memory_order_relaxed); }

  // A follower's pressure counts for up to a second, and up to a cap.
  void NotePeerPressure(double pressure);

  // The higher of the two.
  double pressure() const { return pressure_.load(std::memory_order_relaxed); }

  // Whether a request of `bytes` may run now. If not, pass it to Delay.
  bool TryAdmit(size_t bytes) { return pressure() == 0 || TakeTokens(bytes); }

  // Calls `run` after kPaceDelayMaxMs at the latest.
  void Delay(size_t bytes, std::function<void()> run);

  // Runs the delayed requests, and later ones at once.
  void Stop();

 private:
  struct Delayed {
    size_t bytes;
    absl::Duration since;
    std::function<void()> run;
  };

  bool TakeTokens(size_t bytes);
  void Refill() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Combine() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);
  void Run();
  std::function<void()> NextDue();

  const Clock& clock_;
  Counter& paced_;
  Histogram& delays_;

  // Written under mu_. Relaxed: they only set the pace.
  std::atomic<double> own_{0};
  std::atomic<double> pressure_{0};

  Mutex mu_;
  CondVar wake_;
  std::deque<Delayed> queue_ ABSL_GUARDED_BY(mu_);
  double tokens_ ABSL_GUARDED_BY(mu_) = 0;  // bytes; negative: in debt
  absl::Duration refilled_ ABSL_GUARDED_BY(mu_);
  // The highest pressure of any peer in the current and the previous window.
  double peers_[2] ABSL_GUARDED_BY(mu_) = {0, 0};
  absl::Duration window_began_ ABSL_GUARDED_BY(mu_);
  bool stopping_ ABSL_GUARDED_BY(mu_) = false;

  std::thread thread_;
};

}  // namespace paramo
