// Keeps a server within its memory limit, which rows and buffers share.
// See docs/internals/storage.md.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>

#include "common/base/mutex.h"
#include "common/base/periodic_thread.h"
#include "common/clock/clock.h"
#include "common/mem/budget.h"
#include "server/table/memory/memory_policy.h"
#include "server/table/memory/row_memory.h"

namespace paramo {

// The governor measures the process, so it also covers memory that nothing
// accounts for: gRPC's buffers, shared memory, snapshots and fragmentation.
//
// The CapacityPolicy turns these measurements into the rows' capacity.
//
// Above the plan's AdmissionMarks, requests are admitted only slowly. They
// never stop, because a push may be what ends a round and frees its memory.
//
// Owned by the server. Threads: any; Start adds one, "memory-governor".
class MemoryGovernor {
 public:
  // All referenced objects outlive the governor.
  struct Context {
    MemoryPlan plan;
    const Clock& clock;
    RowMemory& rows;
    const Budget& replies;
    // See process_memory.h.
    std::function<uint64_t()> measure;
    std::function<void()> release_free;
    // The bytes of sessions, which rows must leave free. May be null.
    std::function<uint64_t()> sessions = nullptr;
  };

  explicit MemoryGovernor(Context context);

  // Calls Rebalance periodically, until the governor is destroyed.
  void Start();

  // Returns whether a request may begin that takes `bytes` with its reply.
  // Cost: one atomic operation while memory is plentiful.
  bool Admit(uint64_t bytes) {
    const auto cost = static_cast<int64_t>(bytes);
    return credit_.fetch_sub(cost, std::memory_order_relaxed) >= cost ||
           AdmitMeasured(bytes);
  }

  // Moves the capacity and the shares of the rows by one step. One thread at a
  // time.
  void Rebalance();

 private:
  bool AdmitMeasured(uint64_t bytes);
  uint64_t Measure();
  CapacityPolicy::Reading Read();
  AdmissionMarks Marks() const {
    return context_.plan.MarksFor(context_.rows.used());
  }

  const Context context_;
  CapacityPolicy policy_;
  uint64_t steps_ = 0;

  // Bytes to admit before the next measurement. Relaxed: it orders nothing.
  std::atomic<int64_t> credit_{0};

  Mutex mu_;
  absl::Duration next_admission_ ABSL_GUARDED_BY(mu_) =
      -absl::InfiniteDuration();

  PeriodicThread thread_;
};

}  // namespace paramo
