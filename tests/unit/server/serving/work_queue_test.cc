#include "server/serving/admission/work_queue.h"

#include <gtest/gtest.h>

#include <deque>
#include <functional>
#include <random>
#include <thread>
#include <utility>
#include <vector>

#include "common/serving/overload.h"

namespace paramo::serving {
namespace {

// One request runs at a time, and takes 10 ms.
class WorkQueueTest : public testing::Test {
 protected:
  static bool Stays() { return false; }

  WorkQueueTest() { Teach(queue_, {}, absl::Milliseconds(10)); }

  void Teach(WorkQueue& queue, WorkQueue::Size size, absl::Duration time,
             int runs = 30) {
    for (int i = 0; i < runs; ++i) {
      WorkQueue::Turn turn(queue);
      EXPECT_TRUE(turn.Join({.time_left = absl::Hours(1), .size = size}).ok());
      clock_.Advance(time);
    }
  }

  absl::Status Join(absl::Duration time_left,
                    WorkQueue::Origin origin = WorkQueue::Origin::kClient) {
    absl::Status status = turns_.emplace_back(queue_).Join({time_left, origin});
    if (!status.ok()) turns_.pop_back();
    return status;
  }

  FakeClock clock_;
  WorkQueue queue_{{.work = "searches", .waiting_max = 20}, clock_};
  std::deque<WorkQueue::Turn> turns_;
};

TEST_F(WorkQueueTest, RefusesWhatWouldTakeOverThreeQuartersOfItsTime) {
  while (Join(absl::Milliseconds(100)).ok()) continue;
  EXPECT_EQ(turns_.size(), 7U);
  while (Join(absl::Milliseconds(100), WorkQueue::Origin::kPeer).ok()) continue;
  EXPECT_EQ(turns_.size(), 10U);
  while (Join(absl::Hours(1)).ok()) continue;
  EXPECT_EQ(turns_.size(), 21U);
  EXPECT_TRUE(IsOverloaded(queue_.CheckLoad()));
  clock_.Advance(absl::Seconds(3));
  EXPECT_TRUE(queue_.CheckLoad().ok());
}

TEST_F(WorkQueueTest, HasRoomExactlyForTheRequestsThatCanJoin) {
  for (int i = 0; i < 10; ++i) {
    const absl::Status room = queue_.CheckRoom({absl::Milliseconds(100)});
    EXPECT_EQ(room.ok(), i < 7);
    EXPECT_EQ(room, Join(absl::Milliseconds(100)));
  }
}

TEST_F(WorkQueueTest, KeepsItsRateAtFourTimesItsCapacity) {
  for (int period = 0; period < 1000; ++period) {
    for (int i = 0; i < 4; ++i) Join(absl::Milliseconds(200)).IgnoreError();
    ASSERT_TRUE(turns_.front().Await(Stays).ok());
    clock_.Advance(absl::Milliseconds(10));
    turns_.pop_front();
    ASSERT_LT(turns_.size(), 15U);  // so each is answered within 150 ms
  }
}

class AssumedTimeTest : public WorkQueueTest {
 protected:
  absl::Status JoinWithoutDeadline() {
    absl::Status status = turns_.emplace_back(roomy_).Join(
        {.time_left = absl::Seconds(10), .is_time_assumed = true});
    if (!status.ok()) turns_.pop_back();
    return status;
  }

  void FinishOne() {
    ASSERT_TRUE(turns_.front().Await(Stays).ok());
    clock_.Advance(absl::Milliseconds(10));
    turns_.pop_front();
  }

  void SetUp() override { Teach(roomy_, {}, absl::Milliseconds(10)); }
  void TearDown() override { turns_.clear(); }

  WorkQueue roomy_{{.work = "scores", .waiting_max = 256}, clock_};
};

TEST_F(AssumedTimeTest, ManyPatientCallersAreNoOverload) {
  for (int i = 0; i < 200; ++i) ASSERT_TRUE(JoinWithoutDeadline().ok());
  for (int i = 0; i < 2000; ++i) {
    FinishOne();
    ASSERT_TRUE(JoinWithoutDeadline().ok());
  }
  EXPECT_TRUE(roomy_.CheckLoad().ok());
}

TEST_F(AssumedTimeTest, TheQueueIsShortDuringAnOverloadAndOnlyThen) {
  for (int period = 0; period < 1000; ++period) {
    for (int i = 0; i < 4; ++i) JoinWithoutDeadline().IgnoreError();
    if (period > 600) {
      ASSERT_EQ(turns_.size(), 17U);
    }
    FinishOne();
  }
  WorkQueue::Turn patient(roomy_);
  ASSERT_TRUE(JoinWithoutDeadline().ok());
  EXPECT_TRUE(patient.Join({.time_left = absl::Seconds(10)}).ok());
  patient.End();

  while (!turns_.empty()) FinishOne();
  clock_.Advance(absl::Seconds(1));
  for (int i = 0; i < 200; ++i) ASSERT_TRUE(JoinWithoutDeadline().ok());
}

TEST_F(AssumedTimeTest, ACallerThatLeavesTheQueueStartsAnOverload) {
  const auto leaves = [] { return true; };
  for (int i = 0; i < 30; ++i) ASSERT_TRUE(JoinWithoutDeadline().ok());
  EXPECT_TRUE(absl::IsCancelled(turns_.front().Await(leaves)));  // it ran
  ASSERT_TRUE(JoinWithoutDeadline().ok());
  EXPECT_TRUE(absl::IsCancelled(turns_.back().Await(leaves)));
  EXPECT_TRUE(IsOverloaded(JoinWithoutDeadline()));
}

TEST_F(AssumedTimeTest, ACallerThatLeavesAtOnceClearsOnlyTheLongQueue) {
  for (int i = 0; i < 30; ++i) ASSERT_TRUE(JoinWithoutDeadline().ok());
  EXPECT_TRUE(absl::IsCancelled(turns_.back().Await([] { return true; })));
  turns_.pop_back();
  for (int i = 0; i < 17; ++i) FinishOne();
  for (auto& turn : turns_) EXPECT_TRUE(IsOverloaded(turn.Await(Stays)));
}

// 48 callers without a deadline, of which each waits after a refusal.
class BatchJobTest : public AssumedTimeTest {
 protected:
  // Returns the job's refusals. `others` acts before each request finishes.
  int Run(
      absl::Duration time, absl::Duration pause,
      const std::function<void()>& others = [] {}) {
    int refusals = 0;
    for (const auto end = clock_.Now() + time; clock_.Now() < end;) {
      std::erase_if(resting_, [&](auto at) { return at <= clock_.Now(); });
      while (turns_.size() + resting_.size() < 48) {
        if (JoinWithoutDeadline().ok()) continue;
        resting_.push_back(clock_.Now() + pause);
        ++refusals;
      }
      others();
      FinishOne();
    }
    return refusals;
  }

  std::vector<absl::Duration> resting_;  // until these times
};

TEST_F(BatchJobTest, RecoversASecondAfterOneHurriedRequest) {
  for (const absl::Duration pause : {absl::Seconds(1), absl::ZeroDuration()}) {
    EXPECT_EQ(Run(absl::Seconds(5), pause), 0);
    EXPECT_FALSE(roomy_.CheckRoom({absl::Milliseconds(1)}).ok());
    EXPECT_GT(Run(absl::Seconds(1), pause), 0);
    EXPECT_EQ(Run(absl::Seconds(20), pause), 0);
    EXPECT_TRUE(roomy_.CheckLoad().ok());
  }
}

// The job's own immediate repeats look like the flood, but only for a while.
TEST_F(BatchJobTest, RecoversAfterAFlood) {
  for (const int pause : {1, 0}) {
    Run(absl::Seconds(15), absl::Seconds(pause), [&] {
      for (int i = 0; i < 5; ++i) JoinWithoutDeadline().IgnoreError();
    });
    EXPECT_TRUE(IsOverloaded(roomy_.CheckLoad()));
    Run(absl::Seconds(pause == 0 ? 10 : 2), absl::Seconds(pause));
    EXPECT_EQ(Run(absl::Seconds(20), absl::Seconds(pause)), 0);
  }
}

TEST_F(AssumedTimeTest, AStalledQueueStaysOverloaded) {
  for (int i = 0; i < 30; ++i) ASSERT_TRUE(JoinWithoutDeadline().ok());
  EXPECT_FALSE(roomy_.CheckRoom({absl::Milliseconds(1)}).ok());
  clock_.Advance(absl::Minutes(1));
  EXPECT_FALSE(JoinWithoutDeadline().ok());
  turns_.pop_front();
  EXPECT_TRUE(JoinWithoutDeadline().ok());
}

// Returns the share of the capacity that callers without a stated deadline get
// within 50 run times. They arrive at `load` times the capacity.
double SimulateTimelyShare(double load, absl::Duration run_time,
                           bool callers_leave) {
  constexpr int kRuns = 20'000;
  const absl::Duration patience = 50.5 * run_time;
  FakeClock clock;
  WorkQueue queue({.work = "scores", .waiting_max = 256}, clock);
  std::deque<std::pair<WorkQueue::Turn, absl::Duration>> calls;
  const auto is_late = [&] { return clock.Now() > calls.front().second; };
  int timely = 0;
  double arrivals = 0;
  for (int run = 0; run < kRuns; ++run) {
    for (arrivals += load; arrivals >= 1; --arrivals) {
      auto& turn = calls.emplace_back(queue, clock.Now() + patience).first;
      if (!turn.Join({.time_left = absl::Seconds(10), .is_time_assumed = true})
               .ok()) {
        calls.pop_back();
      }
    }
    const auto has_left = [&] { return callers_leave && is_late(); };
    while (!calls.empty() && !calls.front().first.Await(has_left).ok()) {
      calls.pop_front();
    }
    clock.Advance(run_time);
    if (calls.empty()) continue;
    if (!is_late()) ++timely;
    calls.pop_front();
  }
  return static_cast<double>(timely) / kRuns;
}

TEST(LastingOverloadTest, CallersThatLeaveGetTheCapacityInTime) {
  for (const double load : {1.2, 2.0, 5.0}) {
    for (const int millis : {3, 30}) {
      EXPECT_GT(SimulateTimelyShare(load, absl::Milliseconds(millis), true),
                0.95)
          << load << " times the capacity, " << millis << " ms each";
    }
  }
}

TEST(LastingOverloadTest, AFloodKeepsTheQueueShortForCallersThatStay) {
  for (const double load : {2.0, 5.0}) {
    EXPECT_GT(SimulateTimelyShare(load, absl::Milliseconds(3), false), 0.85)
        << load << " times the capacity";
  }
}

TEST_F(WorkQueueTest, ARefusalDoesNotAffectARequestWithMoreTime) {
  while (Join(absl::Milliseconds(100)).ok()) continue;
  while (Join(absl::Milliseconds(210)).ok()) continue;
  EXPECT_EQ(turns_.size(), 15U);
}

TEST_F(WorkQueueTest, NeitherAnotherKindNorAStallChangesTheEstimate) {
  Teach(queue_, {.kind = 1}, absl::Seconds(10));
  Teach(queue_, {}, absl::Seconds(10), /*runs=*/1);
  while (Join(absl::Milliseconds(200)).ok()) continue;
  EXPECT_EQ(turns_.size(), 8U);  // of 17.5 ms each
}

// One turn always runs a search of a minute. The others need at most 20 x 5 ms.
TEST_F(WorkQueueTest, RefusesNothingWellBelowItsCapacity) {
  WorkQueue queue({.work = "searches", .running_max = 2, .waiting_max = 20},
                  clock_);
  Teach(queue, {.kind = 99}, absl::Minutes(1));
  for (unsigned seed = 0; seed < 300; ++seed) {
    SCOPED_TRACE(seed);
    std::mt19937 random(seed);
    WorkQueue::Turn slow(queue);
    ASSERT_TRUE(slow.Join({.time_left = absl::Hours(1), .size = {99}}).ok());
    std::deque<WorkQueue::Turn> burst;
    std::vector<size_t> kinds(1 + random() % 20);
    for (size_t& kind : kinds) {
      kind = random() % 10;
      const WorkQueue::Demand demand = {
          .time_left = absl::Milliseconds(200 << random() % 6), .size = {kind}};
      ASSERT_TRUE(burst.emplace_back(queue).Join(demand).ok());
    }
    for (const size_t kind : kinds) {
      ASSERT_TRUE(burst.front().Await(Stays).ok());
      clock_.Advance(absl::Microseconds(10 << kind));
      burst.pop_front();
    }
    clock_.Advance(absl::Minutes(1));
  }
  EXPECT_TRUE(queue.CheckLoad().ok());
}

TEST_F(WorkQueueTest, ReportsAShortageOfMemory) {
  queue_.NoteShortage();
  EXPECT_TRUE(IsOverloaded(queue_.CheckLoad()));
  for (int i = 0; i < 20; ++i) EXPECT_TRUE(Join(absl::Milliseconds(400)).ok());
  clock_.Advance(kRefusalMemory);
  EXPECT_TRUE(queue_.CheckLoad().ok());
}

TEST_F(WorkQueueTest, SkipsRequestsThatAreLateOrCancelled) {
  ASSERT_TRUE(Join(absl::Hours(1)).ok());
  ASSERT_TRUE(Join(absl::Milliseconds(100)).ok());
  ASSERT_TRUE(Join(absl::Hours(1)).ok());
  ASSERT_TRUE(Join(absl::Hours(1)).ok());
  clock_.Advance(absl::Milliseconds(80));  // too late for the reply
  turns_[0].End();
  EXPECT_TRUE(IsOverloaded(turns_[1].Await(Stays)));
  turns_[1].End();
  EXPECT_TRUE(absl::IsCancelled(turns_[2].Await([] { return true; })));
  turns_[2].End();
  EXPECT_TRUE(turns_[3].Await(Stays).ok());
}

TEST_F(WorkQueueTest, ThreadsTakeTurns) {
  int count = 0;  // guarded by the turn
  const auto work = [&] {
    for (int i = 0; i < 200; ++i) {
      WorkQueue::Turn turn(queue_);
      ASSERT_TRUE(turn.Join({absl::Hours(1)}).ok());
      ASSERT_TRUE(turn.Await(Stays).ok());
      const int before = count;
      std::this_thread::yield();
      count = before + 1;
    }
  };
  {
    std::vector<std::jthread> threads(4);
    for (std::jthread& thread : threads) thread = std::jthread(work);
  }
  EXPECT_EQ(count, 800);
}

}  // namespace
}  // namespace paramo::serving
