// A side is the set of buffers that the pull and the push of one step use.
// Steps take the sides in turn (docs/internals/worker.md).
#pragma once

#include "worker/job/job_file.h"
#include "worker/job/job_prefetch.h"

namespace paramo {

// An unused side holds no memory.
inline constexpr int kSidesMax = kPrefetchStalenessMax + 2;

// The push of step t carries the pull of step t + 1 + prefetch.staleness, and
// all steps between the two are under way.
inline int CountSides(const JobFile& job) {
  return static_cast<int>(job.prefetch_staleness) + 2;
}

}  // namespace paramo
