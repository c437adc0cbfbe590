#include "server/serving/admission/step_queue.h"

#include <gtest/gtest.h>

#include <atomic>
#include <string>
#include <thread>

#include "common/serving/overload.h"

namespace paramo::serving {
namespace {

// Two loops. A step takes 10 ms and logs its job's name. A refusal logs "!".
class StepQueueTest : public testing::Test {
 protected:
  static constexpr auto kClient = WorkQueue::Origin::kClient;

  absl::Status Push(char name, int steps,
                    absl::Duration time_left = absl::Hours(1),
                    WorkQueue::Origin origin = kClient) {
    const auto step = [=, this](const absl::Status& refusal) mutable {
      log_ += IsOverloaded(refusal) ? '!' : name;
      clock_.Advance(absl::Milliseconds(10));
      return refusal.ok() && --steps > 0;
    };
    return queue_.Push({time_left, origin}, step);
  }

  void Drain(size_t loop) {
    while (queue_.RunStep(loop).for_this_loop) continue;
  }

  FakeClock clock_;
  WorkQueue turns_{{.work = "lookups",
                    .running_max = 2,
                    .waiting_max = 4,
                    .peers_first = true},
                   clock_};
  StepQueue queue_{turns_};
  std::string log_;
};

TEST_F(StepQueueTest, AJobStaysOnItsLoop) {
  ASSERT_TRUE(Push('a', 4).ok());
  EXPECT_FALSE(queue_.RunStep(0).for_other_loops);
  Drain(1);
  ASSERT_TRUE(Push('b', 2).ok());
  ASSERT_TRUE(Push('c', 1).ok());
  EXPECT_TRUE(queue_.RunStep(0).for_other_loops);
  Drain(1);
  Drain(0);
  EXPECT_EQ(log_, "aabbcaa");
}

TEST_F(StepQueueTest, OneLoopCanRunAllAdmittedJobs) {
  for (char name = 'a'; name <= 'f'; ++name) ASSERT_TRUE(Push(name, 2).ok());
  EXPECT_TRUE(IsOverloaded(Push('g', 1)));
  Drain(1);
  EXPECT_EQ(log_, "aabbccddeeff");
}

TEST_F(StepQueueTest, APeerOvertakesTheWaitingClients) {
  for (char name = 'a'; name <= 'd'; ++name) ASSERT_TRUE(Push(name, 1).ok());
  ASSERT_TRUE(Push('p', 1, absl::Hours(1), WorkQueue::Origin::kPeer).ok());
  Drain(0);
  EXPECT_EQ(log_, "apbcd");
}

TEST_F(StepQueueTest, RefusesAJobThatHasWaitedTooLong) {
  ASSERT_TRUE(Push('a', 3).ok());
  ASSERT_TRUE(Push('b', 3).ok());
  ASSERT_TRUE(Push('c', 1, absl::Milliseconds(50)).ok());
  ASSERT_TRUE(Push('d', 1).ok());
  Drain(0);
  EXPECT_EQ(log_, "aaabbb!d");
}

TEST_F(StepQueueTest, ConcurrentLoopsFinishEachJobOnce) {
  std::atomic<int> finished = 0;
  const auto step = [&finished, left = 3](const absl::Status&) mutable {
    if (--left <= 0) ++finished;
    return left > 0;
  };
  const auto run = [&](size_t loop) {
    for (int pushed = 0; pushed < 2000; queue_.RunStep(loop)) {
      if (queue_.Push({absl::Hours(1)}, step).ok()) ++pushed;
    }
    Drain(loop);
  };
  std::jthread other(run, 1);
  run(0);
  other.join();
  EXPECT_EQ(finished, 4000);
}

}  // namespace
}  // namespace paramo::serving
