// What other threads know of a shard's rounds, to decide who does the work.
#pragma once

#include <atomic>
#include <cstddef>

#include "server/shard/sessions/job_table.h"

namespace paramo {

// Threads: the shard's strand writes, and any thread reads or claims. Accesses
// are relaxed, because an outdated hint only costs time.
class RoundHints {
 public:
  void Update(const JobTable& jobs, size_t unapplied_bytes) {
    size_t bytes = 0;
    bool closing = false;
    for (const auto& [id, job] : jobs) {
      if (job->policy().RoundIsCompleteAfter(1)) bytes += job->rounds().bytes();
      closing = closing || job->closing();
    }
    due_bytes_.store(bytes, std::memory_order_relaxed);
    unapplied_bytes_.store(unapplied_bytes, std::memory_order_relaxed);
    closing_.store(closing, std::memory_order_relaxed);
  }
  // The contributions that the next end of a step may cause to be applied.
  size_t due_bytes() const {
    return due_bytes_.load(std::memory_order_relaxed);
  }
  // The records and contributions that the next commit may apply.
  size_t commit_bytes() const {
    return due_bytes() + unapplied_bytes_.load(std::memory_order_relaxed);
  }
  // A close record waits for its commit.
  bool closing() const { return closing_.load(std::memory_order_relaxed); }

  void SetUnfinished(bool unfinished) {
    unfinished_.store(unfinished, std::memory_order_relaxed);
  }
  bool ClaimUnfinished() {
    return unfinished_.load(std::memory_order_relaxed) &&
           unfinished_.exchange(false, std::memory_order_relaxed);
  }

 private:
  std::atomic<size_t> due_bytes_{0};
  std::atomic<size_t> unapplied_bytes_{0};
  std::atomic<bool> closing_{false};
  std::atomic<bool> unfinished_{false};
};

}  // namespace paramo
