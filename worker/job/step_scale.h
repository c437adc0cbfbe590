// Scales the steps of a job file, so that the optimizer's settings mean the
// same for any number of workers. docs/internals/arithmetic.md lists the
// factors.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include "worker/data/dataset.h"
#include "worker/data/shares/lanes.h"
#include "worker/job/job_file.h"

namespace paramo {

// Borrows the job. Threads: one at a time.
class StepScale {
 public:
  // `sync` is the policy in effect, and `examples` is the size of an epoch.
  StepScale(const JobFile& job, const Sync& sync, size_t examples);

  // Returns the factor of the batch's mean gradient. Every example then has the
  // same weight, however many others share its update.
  float ComputeGradientFactor(const Batch& batch);

  // Return the factor of the learning rate for a push at `clock`: for the rows
  // of tables, and for tensors. The two differ only with prefetch.staleness.
  double ComputeRateFactor(uint64_t clock) const;
  double ComputeTensorRateFactor(uint64_t clock) const;

  // Whether the rare rows of sparse tables are exempt from their factor.
  bool SparesRareRows() const;

 private:
  const JobFile& job_;
  const bool has_rounds_;
  const double steps_in_flight_;  // of one worker
  Lanes lanes_;
};

// Makes `job` continue with optimizer state that a job file of version
// `trained` has left, and warns if the job will learn more slowly.
void AdoptGradientScale(uint64_t trained, JobFile& job);

inline void ScaleGradients(float factor,
                           std::span<const std::span<float>> tables) {
  if (factor == 1) return;
  for (const std::span<float> table : tables) {
    for (float& gradient : table) gradient *= factor;
  }
}

}  // namespace paramo
