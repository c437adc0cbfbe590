// Lets the default optimizer's steps shrink toward the end of each epoch.
//
// The frequent keys and the dense layers all move with the clicks of the latest
// batches, and together they shift every score. With shrinking steps, the level
// of the scores rests on the whole epoch. A rare key keeps its full steps,
// because it has few examples to learn from.
#pragma once

#include <cstddef>
#include <vector>

#include "common/features/batch.h"
#include "common/model/sparse_tables.h"
#include "worker/data/shares/lanes.h"

namespace paramo {

// The factors scale gradients, and so need nothing of the servers. They act as
// a rate does, because both default rules divide by the sum of earlier squares.
// Threads: one at a time.
class Taper {
 public:
  Taper(const BatchPlan& plan, size_t workers)
      : lanes_(plan, workers), workers_(workers) {}

  // Returns the factor of the most frequent keys, from 0 to 1. It depends only
  // on the batch's place in the plan.
  float ComputeFactor(const Batch& batch);

  // `factor` is the result of ComputeFactor.
  // Shapes: as for SparseModel::Gradients.
  void Apply(float factor, const std::vector<SparseTable>& tables,
             const Batch& batch, const SparseStep& step,
             MutableRows gradients) const;

 private:
  Lanes lanes_;
  size_t workers_;
};

}  // namespace paramo
