// Sorts the scores of the held-out examples in bounded memory.
#pragma once

#include <compare>
#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/status.h"
#include "worker/data/spill_buffer.h"

namespace paramo {

struct ScoredExample {
  uint64_t group = 0;
  float score = 0;   // not NaN
  float weight = 0;  // negated for the negative class

  auto operator<=>(const ScoredExample&) const = default;
};

// Writes sorted runs to a temporary file, and merges them. Threads: one.
class ScoreSorter {
 public:
  static constexpr size_t kRunExamples = size_t{1} << 19;  // x 16 B = 8 MiB

  explicit ScoreSorter(const std::string& directory,
                       size_t run_examples = kRunExamples)
      : run_examples_(run_examples), runs_(directory, /*memory_bytes_max=*/0) {}

  // Drain returns an error of this call.
  void Add(const ScoredExample& example);

  // Visits all examples in ascending order. Call it once.
  // Errors: those of SpillBuffer.
  absl::Status Drain(absl::FunctionRef<void(const ScoredExample&)> visit);

 private:
  void SpillRun();
  absl::Status MergeRuns(absl::FunctionRef<void(const ScoredExample&)> visit);

  const size_t run_examples_;
  std::vector<ScoredExample> run_;  // the one that is being collected
  SpillBuffer runs_;
  absl::Status status_;
};

}  // namespace paramo
