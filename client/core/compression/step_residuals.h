// A round uses a worker's sections only if the step's end reaches their shard
// in time and has examples. This returns the other compressed ones to their
// residuals, although they were acknowledged.
#pragma once

#include <cstdint>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include "client/core/calls/call.h"
#include "common/base/mutex.h"

namespace paramo::client {

// Life: shared by a session and its pushes, from the first compressed push to
// the one that ends the step. Threads: any.
class StepResiduals {
 public:
  // Takes everything back if the step never ended.
  ~StepResiduals();

  // Calls may finish in any order.
  void OnFinished(const Call& call);

 private:
  struct Accumulated {
    uint64_t clock;
    Part part;  // its gradients are no longer valid
    std::vector<std::pair<ShardId, Slice>> slices;
  };

  void TakeBackUnused() ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_);

  Mutex mu_;
  std::vector<Accumulated> accumulated_ ABSL_GUARDED_BY(mu_);
  std::optional<uint64_t> end_clock_ ABSL_GUARDED_BY(mu_);
  std::set<ShardId> discarded_on_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo::client
