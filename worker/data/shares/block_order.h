// The order of Partition::kBlocks within one lane of an epoch.
#pragma once

#include <cstdint>

namespace paramo {

// A permutation of [0, examples) that takes constant memory. The examples are
// cut into up to 256 equal strata, and each stratum into one run per window.
// A window of about kWindowExamples shuffles one run of every stratum, so it
// samples the whole range but reads only 256 contiguous pieces of it.
class BlockOrder {
 public:
  BlockOrder(uint64_t seed, uint64_t examples);  // examples > 0

  uint64_t At(uint64_t position) const;

 private:
  uint64_t PaddedAt(uint64_t position) const;

  const uint64_t seed_;
  const uint64_t examples_;
  const uint64_t windows_;
  const uint64_t strata_;
  const uint64_t run_;  // examples of one run, rounded up
};

}  // namespace paramo
