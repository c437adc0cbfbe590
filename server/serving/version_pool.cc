#include "server/serving/version_pool.h"

#include <pthread.h>

#include <algorithm>
#include <atomic>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo::serving {
namespace {

constexpr absl::Duration kUpkeepPeriod = absl::Milliseconds(250);
// A failed load is remembered at least this long, which spans several retries
// of a client.
constexpr absl::Duration kRetryDelayMin = absl::Milliseconds(250);
// A load stops when nobody has asked for its version for this long.
constexpr absl::Duration kAbandonTime = absl::Seconds(30);

}  // namespace

VersionPool::VersionPool(VersionLoader& loader, absl::Duration grace,
                         const Clock& clock, MetricsRegistry& metrics)
    : loader_(loader),
      grace_(grace),
      clock_(clock),
      load_time_(metrics.AddHistogram("paramo_serve_load_seconds",
                                      "Time to load a version.", 1e-6)),
      load_failures_(metrics.AddCounter("paramo_serve_load_failures_total",
                                        "Failed attempts to load a version.")),
      prepared_thread_([this] { Run(LoadKind::kPrepared); }),
      other_thread_([this] { Run(LoadKind::kOther); }) {}

VersionPool::~VersionPool() {
  {
    const MutexLock lock(mu_);
    stopping_ = true;
    changed_.NotifyAll();
  }
  prepared_thread_.join();
  other_thread_.join();
}

absl::StatusOr<VersionPtr> VersionPool::Get(uint64_t number,
                                            absl::Duration wait) {
  const absl::Duration deadline = clock_.Now() + wait;
  const MutexLock lock(mu_);
  const auto is_pending = [](const auto& entry) {
    return entry.second.version == nullptr && entry.second.error.ok();
  };
  if (!slots_.contains(number) &&
      std::cmp_greater_equal(std::ranges::count_if(slots_, is_pending),
                             kPendingVersionsMax)) {
    return absl::ResourceExhaustedError(absl::StrCat(
        kPendingVersionsMax, " other versions are waiting to be loaded"));
  }
  for (;;) {
    const Slot& slot = Use(number);
    if (slot.version != nullptr) return slot.version;
    PARAMO_RETURN_IF_ERROR(slot.error);
    if (slot.used_at >= deadline) return nullptr;
    changed_.WaitFor(mu_, deadline - slot.used_at);
  }
}

absl::StatusOr<VersionPtr> VersionPool::Prepare(uint64_t number) {
  const MutexLock lock(mu_);
  const auto previous = slots_.find(std::exchange(prepared_, number));
  if (previous != slots_.end() && previous->second.version == nullptr &&
      previous->second.error.ok()) {
    // The other thread loads it only if a request asks for it.
    previous->second.used_at = -absl::InfiniteDuration();
  }
  // The error outlasts the start of the next attempt, so that a caller sees it
  // however seldom it asks.
  const absl::Status error = slots_[number].error;
  const Slot& slot = Use(number);
  if (slot.version != nullptr) return slot.version;
  changed_.NotifyAll();
  PARAMO_RETURN_IF_ERROR(error);
  return nullptr;
}

void VersionPool::SwitchToPrepared() {
  const MutexLock lock(mu_);
  if (current_ != 0) Use(current_);
  current_ = prepared_;
}

void VersionPool::Keep(uint64_t number) {
  const MutexLock lock(mu_);
  const auto slot = slots_.find(number);
  if (slot != slots_.end() && slot->second.version != nullptr) Use(number);
}

uint64_t VersionPool::prepared() const {
  const MutexLock lock(mu_);
  return prepared_;
}

VersionPtr VersionPool::current() const { return Find(0); }

VersionPtr VersionPool::Find(uint64_t number) const {
  const MutexLock lock(mu_);
  const auto slot = slots_.find(number == 0 ? current_ : number);
  return slot == slots_.end() ? nullptr : slot->second.version;
}

std::vector<uint64_t> VersionPool::ListLoaded() const {
  const MutexLock lock(mu_);
  std::vector<uint64_t> numbers;
  for (const auto& [number, slot] : slots_) {
    if (slot.version != nullptr) numbers.push_back(number);
  }
  return numbers;
}

VersionPool::Slot& VersionPool::Use(uint64_t number) {
  const auto [entry, added] = slots_.try_emplace(number);
  Slot& slot = entry->second;
  slot.used_at = clock_.Now();
  if (added || (!slot.error.ok() && slot.used_at >= slot.retry_at)) {
    slot.error = absl::OkStatus();
    changed_.NotifyAll();
  }
  return slot;
}

bool VersionPool::IsUnused(uint64_t number, absl::Duration time) const {
  return number != current_ && number != prepared_ &&
         clock_.Now() - slots_.at(number).used_at >= time;
}

void VersionPool::Run(LoadKind kind) {
  pthread_setname_np(pthread_self(), "loader");
  VersionPtr unfinished;
  for (;;) {
    DropUnused();
    loader_.cache().Sweep();
    uint64_t next = 0;
    bool caught_up = false;
    {
      const MutexLock lock(mu_);
      if (stopping_) return;
      next = ChooseNext(kind);
      caught_up = prepared_ == current_;
      if (next == 0) changed_.WaitFor(mu_, kUpkeepPeriod);
      if (next != 0) slots_.at(next).is_loading = true;
    }
    // Until the replica has caught up, a later version may need these layers.
    if (caught_up) unfinished.reset();
    if (next != 0) Load(kind, next, unfinished);
  }
}

uint64_t VersionPool::ChooseNext(LoadKind kind) const {
  uint64_t improvable = 0;
  for (const auto& [number, slot] : slots_) {
    if (slot.is_loading) continue;
    if (slot.version == nullptr) {
      if (slot.error.ok() && !IsUnused(number, kAbandonTime) &&
          (number == prepared_) == (kind == LoadKind::kPrepared)) {
        return number;
      }
    } else if (kind == LoadKind::kOther && clock_.Now() >= slot.retry_at &&
               (number == current_ ? loader_.CanImprove(*slot.version)
                                   : slot.version->HasDamagedLayer())) {
      improvable = number;
    }
  }
  return improvable;
}

bool VersionPool::IsAbandoned(LoadKind kind, uint64_t number) const {
  const MutexLock lock(mu_);
  if (stopping_) return true;
  return kind == LoadKind::kPrepared ? number != prepared_
                                     : IsUnused(number, kAbandonTime);
}

void VersionPool::Load(LoadKind kind, uint64_t number, VersionPtr& unfinished) {
  const absl::Duration start = clock_.Now();
  std::atomic<bool> abandoned = false;
  const auto proceed = [&] {
    if (kind == LoadKind::kPrepared) FaultPoint("serve.load.next");
    if (kind == LoadKind::kOther) FaultPoint("serve.load.other");
    if (!IsAbandoned(kind, number)) return absl::OkStatus();
    abandoned = true;
    return absl::CancelledError("the load was abandoned");
  };
  absl::StatusOr<VersionPtr> loaded = loader_.Load(
      number, {.proceed = proceed, .moves_to_memory = kind == LoadKind::kOther},
      unfinished);
  const absl::Duration now = clock_.Now();
  if (loaded.ok()) {
    load_time_.Record(absl::ToInt64Microseconds(now - start));
    LogInfo("loaded version %d in %.2f s", number,
            absl::ToDoubleSeconds(now - start));
  } else if (!abandoned) {
    load_failures_.Add();
  }
  const MutexLock lock(mu_);
  Slot& slot = slots_.at(number);
  slot.is_loading = false;
  if (abandoned) return changed_.NotifyAll();
  slot.used_at = now;
  // Repeated loads take at most a fifth of this thread's time.
  if (!loaded.ok() || slot.version != nullptr) {
    slot.retry_at = now + std::max(kRetryDelayMin, 4 * (now - start));
  }
  slot.error =
      Annotate(loaded.status(), absl::StrCat("loading version ", number));
  // A replaced version is freed after the lock is released.
  if (loaded.ok()) slot.version.swap(*loaded);
  changed_.NotifyAll();
}

void VersionPool::DropUnused() {
  std::vector<VersionPtr> dropped;  // freed after the lock is released
  const MutexLock lock(mu_);
  std::vector<std::pair<absl::Duration, uint64_t>> by_use;
  by_use.reserve(slots_.size());
  for (const auto& [number, slot] : slots_) {
    by_use.emplace_back(slot.used_at, number);
  }
  std::ranges::sort(by_use, std::greater());
  size_t loaded = 0;
  for (const auto& [used_at, number] : by_use) {
    Slot& slot = slots_.at(number);
    absl::Duration keep = kAbandonTime;
    if (slot.version != nullptr) {
      keep = ++loaded <= kLoadedVersionsMax ? grace_ : absl::ZeroDuration();
    } else if (!slot.error.ok()) {
      keep = slot.retry_at - used_at;
    }
    if (slot.is_loading || !IsUnused(number, keep)) continue;
    dropped.push_back(std::move(slot.version));
    slots_.erase(number);
  }
}

}  // namespace paramo::serving
