// A loop whose iterations run on several threads.
#pragma once

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <thread>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "common/base/resources.h"

namespace paramo {

// Calls `work` with every index below `count`, and returns each call's status.
// Up to `threads_max` calls run at once. The calling thread takes part and gets
// index 0, so a single call starts no thread.
inline std::vector<absl::Status> InParallel(
    size_t count, absl::FunctionRef<absl::Status(size_t)> work,
    size_t threads_max = AvailableCpus()) {
  const size_t threads = std::max<size_t>(std::min(count, threads_max), 1);
  std::atomic<size_t> next = threads;  // hands out indices, and orders no data
  std::vector<absl::Status> outcomes(count);
  const auto run = [&](size_t first) {
    for (size_t i = first; i < count; i = next++) outcomes[i] = work(i);
  };
  std::vector<std::jthread> others;
  for (size_t i = 1; i < threads; ++i) others.emplace_back(run, i);
  run(0);
  others.clear();  // joins them
  return outcomes;
}

}  // namespace paramo
