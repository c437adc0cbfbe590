#include "tests/chaos/bulk_model.h"

#include <utility>

namespace paramo::chaos {

void PossibleValues::Apply(BulkRequest request, float assigned,
                           Outcome outcome) {
  if (request == BulkRequest::kPull || outcome == Outcome::kFailed) return;
  std::set<float> after;
  if (request == BulkRequest::kPush) {
    for (const float value : values_) after.insert(value + 1);
  } else {
    after.insert(request == BulkRequest::kAssign ? assigned : 0);
  }
  if (outcome != Outcome::kAcked) after.merge(values_);
  values_ = std::move(after);
}

}  // namespace paramo::chaos
