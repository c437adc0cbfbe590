#include "tests/chaos/bulk_model.h"

#include <gtest/gtest.h>

namespace paramo::chaos {
namespace {

TEST(PossibleValues, ALostOrRepeatedPushIsExcluded) {
  PossibleValues values;
  values.Apply(BulkRequest::kAssign, 50, Outcome::kAcked);
  values.Apply(BulkRequest::kPush, 0, Outcome::kAcked);
  values.Apply(BulkRequest::kPush, 0, Outcome::kFailed);
  EXPECT_FALSE(values.Contains(50));
  EXPECT_TRUE(values.Contains(51));
  EXPECT_FALSE(values.Contains(52));
}

TEST(PossibleValues, AnUnknownOutcomeAllowsBothUntilTheNextOverwrite) {
  PossibleValues values;
  values.Apply(BulkRequest::kAssign, 50, Outcome::kUnknown);
  values.Apply(BulkRequest::kPush, 0, Outcome::kAcked);
  EXPECT_TRUE(values.Contains(1));
  EXPECT_TRUE(values.Contains(51));
  values.Apply(BulkRequest::kDelete, 7, Outcome::kAcked);
  EXPECT_TRUE(values.Contains(0));
  EXPECT_FALSE(values.Contains(1));
  EXPECT_FALSE(values.Contains(51));
}

}  // namespace
}  // namespace paramo::chaos
