#include "server/store/runs/merger.h"

#include <pthread.h>

#include <algorithm>
#include <chrono>
#include <utility>

#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo {
namespace {

constexpr absl::Duration kPollInterval = absl::Milliseconds(100);
constexpr absl::Duration kRetryInterval = absl::Seconds(1);

// A pass leaves partly obsolete files that its next batches make obsolete, so
// these are compacted only when they are many, or when flushing has paused.
constexpr uint64_t kBusyWasteBytes = uint64_t{128} << 20;
constexpr uint64_t kIdleWasteBytes = uint64_t{256} << 10;
constexpr int kPollsUntilIdle = 20;

}  // namespace

Merger::Merger(RowStore& store, std::function<bool(uint64_t)> may_write,
               std::function<void(const absl::Status&)> on_failure,
               std::function<bool()> expects_flush, int threads)
    : store_(store),
      may_write_(std::move(may_write)),
      on_failure_(std::move(on_failure)),
      expects_flush_(std::move(expects_flush)) {
  for (int i = 0; i < threads; ++i) {
    threads_.emplace_back([this, i] { Run(/*reclaims=*/i == 0); });
  }
}

Merger::~Merger() {
  {
    MutexLock lock(mu_);
    stopping_.store(true, std::memory_order_relaxed);
    wake_.NotifyAll();
  }
  for (std::thread& thread : threads_) thread.join();
}

void Merger::Run(bool reclaims) {
  pthread_setname_np(pthread_self(), "row-merge");
  uint64_t ingests = 0;
  int quiet_polls = 0;
  bool failing = false;
  while (!stopping_.load(std::memory_order_relaxed)) {
    const uint64_t before = std::exchange(ingests, store_.ingests());
    quiet_polls =
        before == ingests ? std::min(quiet_polls + 1, kPollsUntilIdle) : 0;
    // A test that finishes the merges does not wait for the quiet polls.
    const bool hurried = merging_ == 0 && IsFaultPointHeld("server.merge.turn");
    const bool idle =
        hurried || (quiet_polls == kPollsUntilIdle && !AwaitsNextFlush());
    const RowStore::MergeLimits limits = {
        .waste_bytes = idle ? kIdleWasteBytes : kBusyWasteBytes,
        .may_write = may_write_,
        .cancelled = &stopping_};
    ++merging_;
    const absl::StatusOr<bool> merged = reclaims && store_.disk_full()
                                            ? Reclaim(limits)
                                            : store_.MergeSome(limits);
    --merging_;
    if (absl::IsCancelled(merged.status())) return;
    // The store's damage handler logs a run that cannot be read.
    if (!merged.ok() && !failing && !store_.has_damaged_runs()) {
      LogWarning("merging rows failed and will be retried: %s",
                 ToString(merged.status()));
    }
    failing = !merged.ok();
    if (failing && on_failure_) on_failure_(merged.status());
    if (failing || !*merged) Pause(failing ? kRetryInterval : kPollInterval);
  }
}

// During training, passes are further apart than the quiet polls, and each one
// replaces the rows that a compaction would have moved. A disk that is short of
// space does not wait for that.
bool Merger::AwaitsNextFlush() const {
  return expects_flush_ && expects_flush_() &&
         (!may_write_ || may_write_(2 * kBusyWasteBytes));
}

// A pass that frees nothing reads as much as one that does, so it is followed
// by a rest of four times its length, or until the disk has room.
absl::StatusOr<bool> Merger::Reclaim(const RowStore::MergeLimits& limits) {
  const auto began = std::chrono::steady_clock::now();
  PARAMO_ASSIGN_OR_RETURN(const bool rewritten, store_.Reclaim(limits));
  if (rewritten) return true;
  for (absl::Duration rest =
           4 * absl::FromChrono(std::chrono::steady_clock::now() - began);
       rest > kPollInterval && store_.disk_full(); rest -= kPollInterval) {
    Pause(kPollInterval);
  }
  return false;
}

void Merger::Pause(absl::Duration time) {
  MutexLock lock(mu_);
  if (!stopping_.load(std::memory_order_relaxed)) wake_.WaitFor(mu_, time);
}

}  // namespace paramo
