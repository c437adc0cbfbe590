// The threads that merge a store's runs in the background.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <thread>
#include <vector>

#include "common/base/mutex.h"
#include "server/store/row_store.h"

namespace paramo {

// Owned by the server and destroyed before the store; that cancels the merges
// in progress. There are at least two threads, so that short merges continue
// during a long one. On a full disk, one of them only reclaims space.
class Merger {
 public:
  // `may_write` tells whether the disk has room for a file. `on_failure` gets
  // the error of each merge that fails. `expects_flush` tells whether changed
  // rows are waiting to be stored. All may be null.
  Merger(RowStore& store, std::function<bool(uint64_t bytes)> may_write,
         std::function<void(const absl::Status&)> on_failure = nullptr,
         std::function<bool()> expects_flush = nullptr, int threads = 2);
  ~Merger();
  Merger(const Merger&) = delete;
  Merger& operator=(const Merger&) = delete;

 private:
  void Run(bool reclaims);
  bool AwaitsNextFlush() const;
  absl::StatusOr<bool> Reclaim(const RowStore::MergeLimits& limits);
  void Pause(absl::Duration time);

  RowStore& store_;
  const std::function<bool(uint64_t)> may_write_;
  const std::function<void(const absl::Status&)> on_failure_;
  const std::function<bool()> expects_flush_;
  // Written under mu_. Relaxed: a running merge only polls it.
  std::atomic<bool> stopping_{false};
  std::atomic<int> merging_{0};  // threads; sequentially consistent
  Mutex mu_;
  CondVar wake_;
  std::vector<std::thread> threads_;
};

}  // namespace paramo
