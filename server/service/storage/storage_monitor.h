// Watches how far storage is behind, and sets the flush trigger and the pace of
// pushes from that.
#pragma once

#include <atomic>
#include <functional>

#include "common/base/periodic_thread.h"
#include "common/clock/clock.h"
#include "common/mem/budget.h"
#include "server/log/log.h"
#include "server/service/peers/copy_meter.h"
#include "server/service/peers/rebuild_limiter.h"
#include "server/service/requests/push_pacer.h"
#include "server/service/storage/disk_watch.h"
#include "server/service/storage/log_budget.h"
#include "server/service/storage/miss_watch.h"
#include "server/shard/counters.h"
#include "server/store/disk/disk_guard.h"
#include "server/store/row_store.h"
#include "server/store/write_behind.h"
#include "server/table/memory/memory_policy.h"
#include "server/table/memory/row_memory.h"

namespace paramo {

// The pressure is the highest of three debts: log that is not flushed, dirty
// rows beyond a memory budget, and runs that wait for a merge.
//
// Owned by the server. Threads: any; one internal thread, "storage-monitor".
class StorageMonitor {
 public:
  // All referenced objects outlive the monitor's Stop.
  struct Context {
    const Clock& clock;
    const ShardCounters& counters;
    Log& log;
    RowStore& rows;
    const DiskGuard& disk;
    WriteBehind& write_behind;
    RowMemory& memory;
    MemoryPlan memory_plan;
    MissWatch& misses;
    DiskWatch& disk_waits;
    const Budget& held;  // requests, and the open rounds that flushes rewrite
    PushPacer& pacer;
    RebuildLimiter& rebuilds;
    const CopyMeter& copies;
    std::function<bool()> replaying;
  };

  StorageMonitor(Context context, const LogBudget::Options& budget);
  void Stop() { thread_.Stop(); }

  // Returns whether pushes must be refused, because pacing was not enough.
  bool log_is_full() const { return full_.load(std::memory_order_relaxed); }
  // See LogBudget::is_short.
  bool log_is_short() const { return short_.load(std::memory_order_relaxed); }

 private:
  bool Sample(absl::Duration elapsed);

  const Context context_;

  // Used by the thread only.
  LogBudget budget_;
  RowMemory::Account indexes_;  // the store's
  absl::Duration since_cache_measured_ = absl::InfiniteDuration();
  double pressure_ = 0;
  uint64_t logged_ = 0;

  std::atomic<bool> full_{false};  // both relaxed: hints
  std::atomic<bool> short_{false};

  PeriodicThread thread_;
};

}  // namespace paramo
