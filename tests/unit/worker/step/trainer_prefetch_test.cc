// The training loop with several steps in flight (prefetch.staleness).
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <vector>

#include "tests/unit/worker/step/trainer_fakes.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::Pair;

using PushAnswer = std::optional<Result<PushAck>>;

// The parameter is whether the model is dense.
class PrefetchTest : public TrainerTest,
                     public ::testing::WithParamInterface<bool> {
 protected:
  PrefetchTest() {
    step_.dense = GetParam();
    work_.job.sync = Sync::kAsync;
    work_.job.prefetch_staleness = 2;
  }

  void HoldPushes() {
    job_.push_answer = [](const StepOptions&) -> PushAnswer {
      return std::nullopt;
    };
  }
  Events FirstEvents(size_t count) const {  // after the barrier
    return {events_.begin() + 1,
            events_.begin() + std::min(count + 1, events_.size())};
  }
};

// The fake names a carried pull by the clock that the servers get.
TEST_P(PrefetchTest, APushCarriesThePullOfTheFirstStepThatMustSeeIt) {
  std::vector<bool> pulled_ahead;
  job_.push_answer = [&](const StepOptions& step) -> PushAnswer {
    pulled_ahead.push_back(step.pulled_ahead);
    return PushAck{};
  };
  ExpectEnding(Trainer::Ending::kDone);
  EXPECT_THAT(FirstEvents(11),
              ElementsAre("pull 0", "pull 1", "pull 2",                 //
                          "compute 0 on 0", "push 0 of 2 with pull 1",  //
                          "compute 1 on 1", "push 1 of 2",              //
                          "compute 2 on 2", "push 2 of 2",              //
                          "compute 3 on 3", "push 3 of 2"));
  EXPECT_THAT(pulled_ahead, ElementsAre(false, true, true, true));
  EXPECT_THAT(job_.positions(), ElementsAre(Pair(0, 2), Pair(1, 2)));
}

TEST_P(PrefetchTest, UnderSspAPullHasTheClockOfItsOwnStep) {
  work_.job.sync = *Sync::Parse("ssp:2");
  ExpectEnding(Trainer::Ending::kDone);
  EXPECT_THAT(FirstEvents(8),
              ElementsAre("pull 0", "pull 1", "pull 2",               //
                          "compute 0 on 0", "push 0 of 2", "pull 3",  //
                          "compute 1 on 1", "push 1 of 2"));
}

// Step 3 must see step 0, whose response arrives while step 2 is computed.
TEST_P(PrefetchTest, ASeparatePullAwaitsTheResponseToThePushThatItMustSee) {
  work_.job.push_codec = "f16";
  HoldPushes();
  step_.loss = [&](uint64_t clock) {
    if (clock == 2) job_.AnswerPush();
    if (clock == 3) {
      job_.AnswerPushes();
      job_.push_answer = nullptr;
    }
    return 0.5;
  };
  ExpectEnding(Trainer::Ending::kDone);
  EXPECT_THAT(FirstEvents(11), ElementsAre("pull 0", "pull 1", "pull 2",     //
                                           "compute 0 on 0", "push 0 of 2",  //
                                           "compute 1 on 1", "push 1 of 2",  //
                                           "compute 2 on 2", "push 2 of 2",  //
                                           "pull 3", "compute 3 on 3"));
}

TEST_P(PrefetchTest, AStopReportsEveryBatchInFlight) {
  HoldPushes();
  step_.loss = [&](uint64_t clock) {
    if (clock == 2) {
      stop_ = true;
      job_.AnswerPushes();
      job_.push_answer = nullptr;
    }
    return 0.5;
  };
  ExpectEnding(Trainer::Ending::kStopped);
  EXPECT_EQ(Count("push"), 3u);
  EXPECT_THAT(job_.positions(), ElementsAre(Pair(0, 2), Pair(1, 1)));
}

TEST_P(PrefetchTest, NoBatchIsReportedAfterOneThatFailed) {
  job_.push_answer = [&](const StepOptions& step) -> PushAnswer {
    if (step.clock == 0) return PushAck{};
    if (step.clock == 1) return std::nullopt;
    if (step.clock == 3) {
      job_.AnswerPush(Status(Code::kInvalidArgument, "gradient is NaN"));
    }
    return PushAck{};
  };
  ExpectError(absl::StatusCode::kInvalidArgument, "gradient is NaN");
  EXPECT_EQ(Count("push"), 4u);
  EXPECT_THAT(job_.positions(), ElementsAre(Pair(0, 1), Pair(1, 0)));
}

TEST_P(PrefetchTest, APullAheadThatFailsForTheMomentIsMadeAgain) {
  int failures = 0;
  job_.pull_answer = [&](uint64_t clock) {
    if (clock != 2 || failures++ > 0) return Status();
    return Status(Code::kUnavailable, "server restarts");
  };
  ExpectEnding(Trainer::Ending::kDone);
  EXPECT_EQ(Count("pull 2"), 2u);
  EXPECT_EQ(Count("compute"), 4u);
}

// Later pulls are writing to the other sides.
TEST_P(PrefetchTest, AnEvaluationUsesTheSideOfItsStep) {
  work_.job.prefetch_staleness = 1;
  work_.job.epochs = 2;
  job_.data_shards = 4;
  ExpectEnding(Trainer::Ending::kDone);
  EXPECT_EQ(Count("compute 4 on 1"), 1u);
  EXPECT_THAT(step_.evaluated_sides, ElementsAre(1));
}

INSTANTIATE_TEST_SUITE_P(Models, PrefetchTest, ::testing::Bool());

}  // namespace
}  // namespace paramo
