// The threads on which a worker parses and computes (--threads).
#pragma once

#include <cstddef>
#include <memory>

#include "absl/functional/function_ref.h"

namespace paramo {

class WorkerPool;

// Runs the pieces of a loop in parallel. A result must not depend on count(),
// so divide work by the size of its input, and add partial sums in order.
//
// Idle threads sleep, and a loop never waits for a thread that has not started
// a piece. Several workers can therefore share the cores of one host.
//
// Copies share their threads. Threads: any.
class Threads {
 public:
  // Builds of OpenBLAS have buffers for only a limited number of callers.
  static constexpr int kCountMax = 64;

  // Runs everything on the calling thread.
  Threads() = default;
  // `count` includes the calling thread, and is at least 1.
  explicit Threads(size_t count);

  size_t count() const { return count_; }

  // Calls `work` with each index below `pieces`, and returns when all calls
  // have returned. Pieces start in ascending order, and piece 0 runs on the
  // calling thread. Loops may be nested.
  // Cost: waking a thread takes about 20 us, so a piece should take longer.
  void ForEach(size_t pieces, absl::FunctionRef<void(size_t)> work) const;

  // The same for the ranges of `length` items that cover [0, items). The last
  // range may be shorter.
  void ForRanges(size_t items, size_t length,
                 absl::FunctionRef<void(size_t begin, size_t end)> work) const;

 private:
  size_t count_ = 1;
  std::shared_ptr<WorkerPool> pool_;  // shared by copies
};

}  // namespace paramo
