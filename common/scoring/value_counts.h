// Counts the values of a request that are unlike the training data.
#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "common/features/column_profile.h"
#include "common/model/model_schema.h"
#include "common/scoring/request_examples.h"

namespace paramo::scoring {

// Of one column. An input that the examples share counts once.
struct ValueCounts {
  uint64_t values = 0;   // cells, with each distinct item of a multi-valued one
  uint64_t missing = 0;  // cells without a value
  uint64_t unseen = 0;   // values whose key has no row
  uint64_t far = 0;      // numbers far outside the training range
};

// Threads: any.
class ValueCounter {
 public:
  explicit ValueCounter(const ModelSchema& schema);

  // Returns the counts of each field. Leaves `unseen` to the caller.
  std::vector<ValueCounts> Count(const RequestExamples& examples) const;

 private:
  void CountExample(std::span<const Feature> features,
                    std::vector<ValueCounts>& counts) const;

  std::vector<ValueRange> ranges_;      // by numeric field
  std::vector<uint64_t> missing_keys_;  // by field
};

}  // namespace paramo::scoring
