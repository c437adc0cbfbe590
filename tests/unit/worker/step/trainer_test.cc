// What the training loop does in which order, and what it lives through.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <future>
#include <tuple>

#include "tests/unit/worker/step/trainer_fakes.h"

namespace paramo {
namespace {

using ::testing::Contains;
using ::testing::ElementsAre;
using ::testing::Not;
using ::testing::Pair;
using Ending = Trainer::Ending;

// ---- Order ------------------------------------------------------------------

TEST_F(TrainerTest, ADenseStepPullsAheadAndPushesInTurns) {
  ExpectEnding(Ending::kDone);
  EXPECT_THAT(
      events_,
      ElementsAre("barrier start", "pull 0",                  //
                  "compute 0 on 0", "push 0 of 2", "pull 1",  //
                  "compute 1 on 1", "push 1 of 2", "pull 2",  //
                  "compute 2 on 0", "push 2 of 2", "pull 3",  //
                  "compute 3 on 1", "push 3 of 2", "pull 4",  //
                  // An empty step closes the last round, for everybody.
                  "push 4 of 0", "barrier finished", "pull 0", "evaluate"));
  EXPECT_THAT(job_.positions(), ElementsAre(Pair(0, 2), Pair(1, 2)));
  EXPECT_EQ(job_.reported().examples, 8u);
  EXPECT_EQ(job_.reported().metric, 0.9);
  EXPECT_EQ(job_.reported().metric_epoch, 1);
}

TEST_F(TrainerTest, ASparseStepPullsWhatItsBatchNeeds) {
  step_.dense = false;
  ExpectEnding(Ending::kDone);
  EXPECT_THAT(
      events_,
      ElementsAre("barrier start",                            //
                  "pull 0", "compute 0 on 0", "push 0 of 2",  //
                  "pull 1", "compute 1 on 1", "push 1 of 2",  //
                  "pull 2", "compute 2 on 0", "push 2 of 2",  //
                  "pull 3", "compute 3 on 1", "push 3 of 2",  //
                  "push 4 of 0", "barrier finished", "evaluate"));
}

TEST_F(TrainerTest, BeginsAtItsFirstClock) {
  job_.first = 7;
  ExpectEnding(Ending::kDone);
  EXPECT_EQ(events_[1], "pull 7");
  EXPECT_THAT(events_, Contains("push 10 of 2"));
}

TEST_F(TrainerTest, AsyncEndsWithoutAnEmptyStep) {
  work_.job.sync = Sync::kAsync;
  ExpectEnding(Ending::kDone);
  EXPECT_EQ(Count("push"), 4u);
}

TEST_F(TrainerTest, EvaluatesAtTheTurnOfAnEpochAndAtTheEnd) {
  work_.job.epochs = 2;
  job_.data_shards = 4;
  ExpectEnding(Ending::kDone);
  const auto turn = std::find(events_.begin(), events_.end(), "evaluate");
  ASSERT_NE(turn, events_.end());
  EXPECT_EQ(*(turn + 1), "compute 4 on 0");
  EXPECT_EQ(Count("evaluate"), 2u);
  EXPECT_EQ(job_.reported().metric_epoch, 2);
}

TEST_F(TrainerTest, SavesTheWeightsThatItEvaluated) {
  ASSERT_TRUE(Run("w.npz").ok());
  EXPECT_EQ(events_.back(), "save w.npz");
}

// ---- Prefetch ---------------------------------------------------------------

// Push t is answered only when pull t + 1 is asked for.
TEST_F(TrainerTest, ADensePullDoesNotWaitForThePushBefore) {
  job_.push_answer =
      [&](const StepOptions& step) -> std::optional<Result<PushAck>> {
    if (step.examples == 0) return PushAck{};
    return std::nullopt;
  };
  job_.pull_answer = [&](uint64_t) {
    job_.AnswerPush();
    return Status();
  };
  ExpectEnding(Ending::kDone);
  EXPECT_EQ(Count("push"), 5u);
}

// Push t is answered only when step t + 1 is computed.
TEST_F(TrainerTest, ThePushOfAStepIsOnItsWayWhileTheNextIsComputed) {
  step_.dense = false;
  job_.push_answer =
      [&](const StepOptions& step) -> std::optional<Result<PushAck>> {
    if (step.clock >= 3) return PushAck{};
    return std::nullopt;
  };
  step_.loss = [&](uint64_t) {
    job_.AnswerPush();
    return 0.5;
  };
  ExpectEnding(Ending::kDone);
  EXPECT_EQ(Count("push"), 5u);
}

TEST_F(TrainerTest, SspWithoutStalenessPullsAfterItsPush) {
  work_.job.sync = Sync::kSsp;
  ExpectEnding(Ending::kDone);
  EXPECT_THAT(Events(events_.begin() + 1, events_.begin() + 5),
              ElementsAre("pull 0", "compute 0 on 0", "push 0 of 2", "pull 1"));
}

TEST_F(TrainerTest, TheThirdBatchIsPreparedWhileTheFirstIsComputed) {
  step_.dense = false;
  std::promise<void> computing;
  std::promise<void> prepared;
  const auto meet = [](std::promise<void>& own, std::promise<void>& other) {
    own.set_value();
    EXPECT_EQ(other.get_future().wait_for(std::chrono::minutes(1)),
              std::future_status::ready);
  };
  step_.on_prepare = [&](uint64_t number) {
    if (number == MakeDataPosition(1, 0)) meet(prepared, computing);
  };
  step_.loss = [&](uint64_t clock) {
    if (clock == 0) meet(computing, prepared);
    return 0.5;
  };
  ExpectEnding(Ending::kDone);
}

// ---- A pull behind its push -------------------------------------------------

// The parameters are whether the model is dense, and the policy.
class OrderedPullTest
    : public TrainerTest,
      public ::testing::WithParamInterface<std::tuple<bool, const char*>> {
 protected:
  OrderedPullTest() {
    step_.dense = std::get<0>(GetParam());
    work_.job.sync = *Sync::Parse(std::get<1>(GetParam()));
  }
};

TEST_P(OrderedPullTest, TravelsWithThePush) {
  ExpectEnding(Ending::kDone);
  ASSERT_GT(events_.size(), 10u);
  EXPECT_THAT(Events(events_.begin(), events_.begin() + 10),
              ElementsAre("barrier start", "pull 0",                    //
                          "compute 0 on 0", "push 0 of 2 with pull 1",  //
                          "compute 1 on 1", "push 1 of 2 with pull 2",  //
                          "compute 2 on 0", "push 2 of 2 with pull 3",  //
                          "compute 3 on 1", "push 3 of 2"));
}

TEST_P(OrderedPullTest, AwaitsTheResponseToAPushWithALossyCodec) {
  work_.job.push_codec = "f16";
  job_.push_answer = [](const StepOptions& step) -> Result<PushAck> {
    if (step.clock == 0) return PushAck{};
    return Status(Code::kInvalidArgument, "gradient is NaN");
  };
  ExpectError(absl::StatusCode::kInvalidArgument, "gradient is NaN");
  EXPECT_THAT(events_, ElementsAre("barrier start",                            //
                                   "pull 0", "compute 0 on 0", "push 0 of 2",  //
                                   "pull 1", "compute 1 on 1", "push 1 of 2"));
}

TEST_P(OrderedPullTest, IsNotUsedAfterAFailedPush) {
  job_.push_answer = [](const StepOptions&) -> Result<PushAck> {
    return Status(Code::kInvalidArgument, "gradient is NaN");
  };
  ExpectError(absl::StatusCode::kInvalidArgument, "gradient is NaN");
  EXPECT_EQ(Count("compute"), 1u);
}

TEST_P(OrderedPullTest, IsRepeatedWithoutThePush) {
  int failures = 0;
  job_.pull_answer = [&](uint64_t clock) {
    if (clock != 1 || failures++ > 0) return Status();
    return Status(Code::kUnavailable, "server restarts");
  };
  ExpectEnding(Ending::kDone);
  EXPECT_EQ(Count("push 0"), 1u);
  EXPECT_EQ(Count("pull 1"), 1u);
}

INSTANTIATE_TEST_SUITE_P(
    Models, OrderedPullTest,
    ::testing::Combine(::testing::Bool(), ::testing::Values("async", "ssp:1")));

// ---- Without data -----------------------------------------------------------

TEST_F(TrainerTest, WithoutDataItStepsEmptyUntilThereIsSome) {
  job_.withhold = true;
  job_.peer_clock = 3;
  job_.push_answer = [&](const StepOptions& step) {
    if (step.clock == 2) job_.withhold = false;
    return std::optional<Result<PushAck>>(PushAck{});
  };
  ExpectEnding(Ending::kDone);
  ASSERT_GT(events_.size(), 8u);
  EXPECT_THAT(Events(events_.begin(), events_.begin() + 5),
              ElementsAre("barrier start", "pull 0", "push 2 of 0",
                          "pull 3", "compute 3 on 0"));
  EXPECT_EQ(Count("compute"), 4u);
}

TEST_F(TrainerTest, AsyncWithoutDataOnlyWaits) {
  work_.job.sync = Sync::kAsync;
  job_.peer_clock = 3;
  job_.withhold = true;
  job_.lease_answer = [&](int call) {
    if (call == 3) job_.withhold = false;
    return Status();
  };
  ExpectEnding(Ending::kDone);
  EXPECT_EQ(Count("push"), 4u);
}

// ---- What passes ------------------------------------------------------------

TEST_F(TrainerTest, APullThatFailsForTheMomentIsMadeAgain) {
  int failures = 0;
  job_.pull_answer = [&](uint64_t clock) {
    if (clock != 1 || failures == 2) return Status();
    return ++failures == 1 ? Status(Code::kUnavailable, "server restarts")
                           : Status(Code::kDeadlineExceeded, "rank 1 is slow");
  };
  ExpectEnding(Ending::kDone);
  EXPECT_EQ(Count("pull 1"), 3u);
}

TEST_F(TrainerTest, ABarrierWaitsAsLongAsItTakes) {
  job_.barrier_answer = [](int call) {
    return call == 0 ? Status(Code::kDeadlineExceeded, "rank 1 is missing")
                     : Status();
  };
  ExpectEnding(Ending::kDone);
  EXPECT_EQ(Count("barrier start"), 2u);
}

TEST_F(TrainerTest, ACoordinatorThatIsAwayStopsNoStep) {
  job_.lease_answer = [](int call) {
    return call < 3 ? Status(Code::kUnavailable, "no coordinator") : Status();
  };
  ExpectEnding(Ending::kDone);
  EXPECT_EQ(Count("compute"), 4u);
}

// A straggler under round or bsp+B: the servers are at clock 7.
TEST_F(TrainerTest, GoesOnWhereItsDroppedPushShowsTheOthersToBe) {
  job_.push_answer = [](const StepOptions& step) {
    PushAck ack;
    if (step.clock == 1) ack = {.clock = 7, .dropped = 1};
    return std::optional<Result<PushAck>>(ack);
  };
  ExpectEnding(Ending::kDone);
  EXPECT_THAT(events_, Contains("push 1 of 2"));
  EXPECT_THAT(events_, Contains("push 7 of 2"));
  EXPECT_THAT(events_, Not(Contains("push 2 of 2")));
}

}  // namespace
}  // namespace paramo
