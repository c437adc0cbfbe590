// Recognizes a held-out value that arrives twice: each rank may report the same
// evaluation, and a worker repeats a heartbeat that got no response.
#pragma once

#include <cstdint>
#include <vector>

namespace paramo {
namespace v1 {
class Run;
class RunMetric;
}  // namespace v1

// Remembers the latest values of one run, because thinning may have taken them
// out of the run already. Threads: one.
class MetricRepeats {
 public:
  // Returns false for a repeat. `metric` has its time and its step in `run`.
  bool Admit(const v1::RunMetric& metric, const v1::Run& run);
  // Frees the memory, for a run that ended long ago.
  void Clear() { recent_ = std::vector<uint64_t>(); }

 private:
  std::vector<uint64_t> recent_;  // hashes, oldest first
};

}  // namespace paramo
