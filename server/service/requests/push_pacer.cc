#include "server/service/requests/push_pacer.h"

#include <pthread.h>

#include <algorithm>
#include <cmath>
#include <utility>

#include "common/base/limits.h"

namespace paramo {
namespace {

constexpr absl::Duration kDelayMax = absl::Milliseconds(kPaceDelayMaxMs);
constexpr double kBurstSeconds = 0.01;

// Under load, followers acknowledge many times in a window.
constexpr absl::Duration kPeerWindow = absl::Milliseconds(500);

// 8 MB/s. A follower that cannot keep up with that stops acknowledging and is
// dropped, instead of stopping its primaries.
constexpr double kPeerPressureMax = 0.75;

}  // namespace

PushPacer::PushPacer(const Clock& clock, MetricsRegistry& metrics)
    : clock_(clock),
      paced_(metrics.AddCounter(
          "paramo_paced_pushes_total",
          "Requests with pushes that were delayed because storage is behind")),
      delays_(metrics.AddHistogram("paramo_paced_seconds",
                                   "Delays of paced requests", 1e-9)),
      thread_([this] { Run(); }) {}

double PushPacer::RateAt(double pressure) {
  return 4e9 * std::pow(4000.0, -pressure);
}

void PushPacer::SetPressure(double pressure) {
  MutexLock lock(mu_);
  own_.store(pressure, std::memory_order_relaxed);
  if (clock_.Now() - window_began_ >= kPeerWindow) {
    window_began_ = clock_.Now();
    peers_[1] = std::exchange(peers_[0], 0);
  }
  Combine();
}

void PushPacer::NotePeerPressure(double pressure) {
  MutexLock lock(mu_);
  peers_[0] = std::max(peers_[0], std::min(pressure, kPeerPressureMax));
  Combine();
}

void PushPacer::Combine() {
  Refill();
  pressure_.store(std::max({own_pressure(), peers_[0], peers_[1]}),
                  std::memory_order_relaxed);
}

void PushPacer::Refill() {
  const absl::Duration now = clock_.Now();
  const double seconds =
      absl::ToDoubleSeconds(now - std::exchange(refilled_, now));
  const double rate = RateAt(pressure());
  tokens_ = pressure() == 0
                ? 0
                : std::clamp(tokens_ + rate * seconds,
                             -rate * absl::ToDoubleSeconds(kDelayMax),
                             rate * kBurstSeconds);
}

bool PushPacer::TakeTokens(size_t bytes) {
  MutexLock lock(mu_);
  if (stopping_) return true;
  Refill();
  if (!queue_.empty() || tokens_ < 0) return false;
  tokens_ -= static_cast<double>(bytes);
  return true;
}

void PushPacer::Delay(size_t bytes, std::function<void()> run) {
  {
    MutexLock lock(mu_);
    if (!stopping_) {
      paced_.Add();
      queue_.push_back({bytes, clock_.Now(), std::move(run)});
      if (queue_.size() == 1) wake_.NotifyOne();
      return;
    }
  }
  run();
}

void PushPacer::Stop() {
  {
    MutexLock lock(mu_);
    stopping_ = true;
    wake_.NotifyOne();
  }
  if (thread_.joinable()) thread_.join();
}

void PushPacer::Run() {
  pthread_setname_np(pthread_self(), "push-pacer");
  while (const std::function<void()> run = NextDue()) run();
}

// Null at the end.
std::function<void()> PushPacer::NextDue() {
  // The pressure may fall during a wait.
  constexpr absl::Duration kWaitMax = absl::Milliseconds(10);
  MutexLock lock(mu_);
  for (;;) {
    while (queue_.empty() && !stopping_) wake_.Wait(mu_);
    if (queue_.empty()) return nullptr;
    Refill();
    const absl::Duration waited = refilled_ - queue_.front().since;
    if (stopping_ || tokens_ >= 0 || waited >= kDelayMax) {
      Delayed next = std::move(queue_.front());
      queue_.pop_front();
      tokens_ -= static_cast<double>(next.bytes);
      delays_.Record(static_cast<uint64_t>(absl::ToInt64Nanoseconds(waited)));
      return std::move(next.run);
    }
    wake_.WaitFor(
        mu_, std::min(kWaitMax, absl::Seconds(-tokens_ / RateAt(pressure()))));
  }
}

}  // namespace paramo
