#include "worker/data/files/block_prefetch.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paramo {
namespace {

using testing::ElementsAre;
using testing::FieldsAre;

constexpr uint64_t kMebibyte = 1 << 20;

TEST(PlanRequests, TakesASmallFileWithItsFooterAtOnce) {
  EXPECT_THAT(PlanRequests({{900, 1000}, {4, 100}}, /*first=*/{5000, 6000}),
              ElementsAre(FieldsAre(4, 6000)));
}

TEST(PlanRequests, SkipsALargeUnusedColumn) {
  constexpr uint64_t kFar = kMebibyte;
  EXPECT_THAT(PlanRequests({{4, 100}, {kFar, kFar + 9}, {500, 500}}),
              ElementsAre(FieldsAre(4, 100), FieldsAre(kFar, kFar + 9)));
}

TEST(PlanRequests, PutsTheFooterOfALargeFileFirst) {
  constexpr uint64_t kEnd = 20 * kMebibyte;
  EXPECT_THAT(PlanRequests({{4, kEnd}}, /*first=*/{kEnd, kEnd + 9}),
              ElementsAre(FieldsAre(kEnd, kEnd + 9), FieldsAre(4, kEnd)));
}

}  // namespace
}  // namespace paramo
