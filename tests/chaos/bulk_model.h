// What the requests of the bulk load (bulk_load.h) make of its rows.
#pragma once

#include <set>

#include "tests/chaos/ledger.h"

namespace paramo::chaos {

enum class BulkRequest { kPush, kAssign, kDelete, kPull };

// The values that the rows of a range may have. Its rows can differ, because a
// request that fails may have been applied on some shards.
class PossibleValues {
 public:
  // A push adds 1, an assign sets `assigned`, and a deleted row reads as 0.
  void Apply(BulkRequest request, float assigned, Outcome outcome);
  bool Contains(float value) const { return values_.contains(value); }

 private:
  std::set<float> values_ = {0};
};

}  // namespace paramo::chaos
