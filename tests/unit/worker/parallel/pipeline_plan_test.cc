#include "worker/job/pipeline_plan.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

namespace paramo {
namespace {

using ::testing::ElementsAre;

StageSchedule Passes(const char* text) { return *ParseStageSchedule(text); }

TEST(PipelinePlan, GpipeRunsAllForwardPassesFirst) {
  EXPECT_THAT(MakePipelineSchedule(PipelineOrder::kGpipe, 2, 2),
              ElementsAre(Passes("F0 F1 B0 B1"), Passes("F0 F1 B0 B1")));
}

TEST(PipelinePlan, OneForwardOneBackwardBoundsTheMicroBatchesInFlight) {
  EXPECT_THAT(MakePipelineSchedule(PipelineOrder::kOneForwardOneBackward, 3, 4),
              ElementsAre(Passes("F0 F1 F2 B0 F3 B1 B2 B3"),
                          Passes("F0 F1 B0 F2 B1 F3 B2 B3"),
                          Passes("F0 B0 F1 B1 F2 B2 F3 B3")));
}

// A stage works for 2m ticks, so its idle share is (p - 1) / (m + p - 1).
TEST(PipelinePlan, BothOrdersHaveTheMinimalBubble) {
  for (const auto order :
       {PipelineOrder::kGpipe, PipelineOrder::kOneForwardOneBackward}) {
    for (size_t p = 1; p <= 8; ++p) {
      for (size_t m = 1; m <= 12; ++m) {
        const auto ticks =
            SimulatePipeline(MakePipelineSchedule(order, p, m), m);
        EXPECT_EQ(ticks.value_or(0), 2 * (m + p - 1)) << p << " stages, " << m;
      }
    }
  }
}

TEST(PipelinePlan, ABackwardPassBeforeItsForwardPassDeadlocks) {
  EXPECT_EQ(SimulatePipeline({Passes("B0 F0")}, 1).status().message(),
            "deadlock: stage 0 waits at B0");
}

TEST(PipelinePlan, SplitMinimisesTheBusiestStage) {
  // The layers cost 2 x 100, 3 x 100, 3 x 100 and 3 x 300.
  const std::vector<size_t> widths = {10, 10, 10, 10, 30};
  EXPECT_THAT(SplitByCost(widths, 1), ElementsAre(4));
  EXPECT_THAT(SplitByCost(widths, 2), ElementsAre(3, 1));
  EXPECT_THAT(SplitByCost(widths, 3), ElementsAre(2, 1, 1));
  EXPECT_THAT(SplitByCost(widths, 4), ElementsAre(1, 1, 1, 1));
}

}  // namespace
}  // namespace paramo
