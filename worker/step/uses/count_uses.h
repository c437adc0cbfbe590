// Before the first step, the workers of a job with model.l2 count the uses of
// its keys together (docs/adr/0030-daily-runs.md):
//
//   1. Each worker counts one share of the examples, and writes a list of the
//      share's keys for each part of the keys.
//   2. Each worker takes some parts. It sums a part's lists, reads the tags
//      of those keys, and writes the result beside each list.
#pragma once

#include <atomic>
#include <cstdint>
#include <vector>

#include "absl/status/statusor.h"
#include "paramo/job.h"
#include "worker/step/stored/use_tags.h"
#include "worker/step/uses/released_uses.h"
#include "worker/step/uses/use_lists.h"
#include "worker/step/workload.h"

namespace paramo {

// Returns the end of each share among the training examples. A share is what
// one rank of an undisturbed job trains in the first epoch. If every worker
// reads all data, there is one share.
std::vector<uint64_t> FindShareEnds(const Workload& work);

struct UseCount {
  const Workload& work;
  Job& job;
  const std::atomic<bool>& stop;
  const UseLists& lists;
  const UseTags& tags;
  const ReleasedUses& released;
  bool has_tags = false;  // as in UsePlan
};

// Returns when the lists are complete. Every member calls this, and may repeat
// the call after any failure. No worker may train before the call has returned.
// Cost: one part of the keys in memory, and 16 bytes of --cache-dir for each
//       key in each run of the KeyCounter.
// Errors: those of the data, of the cluster and of CheckMember.
absl::StatusOr<UsePlan> CountUses(const UseCount& count);

}  // namespace paramo
