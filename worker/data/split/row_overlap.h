// Finds rows that two sets of data share, beyond those that are equal by
// chance.
#pragma once

#include "worker/data/split/row_hashes.h"

namespace paramo {

// Follows the refusal of test rows that an earlier run has trained.
inline constexpr char kTrainedTestAdvice[] =
    "give data.test_file only rows that the model has not trained on";

struct RowOverlap {
  // Whether the share is significantly above `expected`.
  bool Exceeds(double expected) const;
  double share() const { return compared == 0 ? 0 : found / compared; }

  double compared = 0;
  double found = 0;
};

// Counts the rows of `rows` that `other` has, as far as both samples reach.
RowOverlap CompareSamples(const DistinctHashes& rows,
                          const DistinctHashes& other);

// Returns a high estimate of the chance that a new row equals one of `rows`.
// It is at least the chance in the data of the model's earlier runs.
double EstimateChance(const DistinctHashes& rows, const ExampleFormat& format);
// The same for the chance that a row like those of `rows` equals a row of an
// earlier run. Requires format.earlier.
double EstimateEarlierChance(const DistinctHashes& rows,
                             const ExampleFormat& format);

}  // namespace paramo
