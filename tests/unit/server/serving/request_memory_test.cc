#include "server/serving/admission/request_memory.h"

#include <gtest/gtest.h>

#include <array>

namespace paramo::serving {
namespace {

constexpr size_t kMiB = size_t{1} << 20;

TEST(ChargeRequestTest, TheLargestRequestAndSmallOnesRunTogether) {
  Budget budget(16 * kMiB);
  std::array<BudgetCharge, 4> charges;
  EXPECT_TRUE(ChargeRequest(budget, 100, charges[0]));
  EXPECT_TRUE(ChargeRequest(budget, 24 * kMiB, charges[1]));
  EXPECT_FALSE(ChargeRequest(budget, 24 * kMiB, charges[2]));
  EXPECT_TRUE(ChargeRequest(budget, 100, charges[3]));
}

TEST(ChargeRequestTest, LargeRequestsLeaveRoomForSmallOnes) {
  Budget budget(16 * kMiB);
  std::array<BudgetCharge, 8> large;
  for (BudgetCharge& charge : large) ChargeRequest(budget, 2 * kMiB, charge);
  EXPECT_EQ(budget.held(), 14 * kMiB);
  BudgetCharge small;
  EXPECT_TRUE(ChargeRequest(budget, kMiB, small));
}

}  // namespace
}  // namespace paramo::serving
