#include "common/health/holdup_watch.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <string>
#include <vector>

#include "paramo/v1/control.pb.h"

namespace paramo::health {
namespace {

using State = v1::WorkerActivity;

// Three workers on host h with the pids 100 to 102, whose steps take 10 ms of
// their own. Each is busy until a test says otherwise.
class HoldupWatchTest : public testing::Test {
 protected:
  HoldupWatchTest() {
    for (uint32_t rank = 0; rank < 3; ++rank) {
      v1::WorkerReport& worker = *job_.add_workers();
      worker.set_worker(rank);
      worker.set_host("h");
      worker.set_pid(100 + rank);
      worker.set_live(true);
      progress(rank).set_step_ms_p50(10);
      progress(rank).set_compute_ms(10);
      Enter({rank}, State::BUSY);
    }
    Pass(1);
  }

  v1::WorkerReport& worker(int rank) { return *job_.mutable_workers(rank); }
  v1::WorkerProgress& progress(int rank) {
    return *worker(rank).mutable_progress();
  }
  State& activity(int rank) { return *progress(rank).mutable_activity(); }
  void Enter(const std::vector<uint32_t>& ranks, State::State state) {
    for (const uint32_t rank : ranks) {
      activity(rank).set_state(state);
      activity(rank).set_state_ms(0);
    }
  }

  // Lets time pass in which no step ends. Returns the warning, if any.
  std::string Pass(int seconds) {
    for (int second = 0; second < seconds; ++second) {
      for (int rank = 0; rank < 3; ++rank) {
        if (!progress(rank).has_activity()) continue;
        State& now = activity(rank);
        now.set_state_ms(now.state_ms() + 1000);
        if (now.state() == State::AWAITS_WORKERS) {
          now.set_waited_ms(now.waited_ms() + 1000);
        }
      }
      watch_.Observe(job_, clocks_, now_ += absl::Seconds(1));
    }
    return watch_.is_alarming() ? DescribeHoldup(watch_.holdup()) : "";
  }

  // All workers step, and ranks 0 and 2 wait for `wait_ms` of each second.
  std::string Train(int seconds, int wait_ms) {
    for (int second = 0; second < seconds; ++second) {
      for (int rank = 0; rank < 3; ++rank) {
        progress(rank).set_clock(progress(rank).clock() + 1);
        if (rank == 1) continue;
        activity(rank).set_waited_ms(activity(rank).waited_ms() + wait_ms);
      }
      Pass(1);
    }
    return Pass(0);
  }

  v1::JobReport job_;
  std::vector<HoldupWatch::Clocks> clocks_{3};
  HoldupWatch watch_;
  absl::Duration now_;
};

TEST_F(HoldupWatchTest, NamesAHungWorkerByTheRankOfItsProgram) {
  activity(1).set_rank(7);
  Enter({0, 2}, State::AWAITS_WORKERS);
  EXPECT_EQ(Pass(9), "");
  EXPECT_EQ(Pass(1),
            "2 workers have waited 10 s for rank 7 (h, pid 101), which has "
            "ended no step for 10 s");
  EXPECT_TRUE(watch_.Warns(0));
  EXPECT_FALSE(watch_.Warns(1));
  Enter({0, 2}, State::BUSY);
  EXPECT_EQ(Train(1, 0), "");
}

TEST_F(HoldupWatchTest, AHeldPullWaitsOnlyForTheWorkersThatAreBehind) {
  Enter({0}, State::AWAITS_SERVERS);
  clocks_ = {{5, 5}, {5, 0}, {5, 0}};
  EXPECT_EQ(Pass(20), "");  // the servers are at fault
  clocks_[2].reached = 4;
  Pass(1);
  EXPECT_THAT(watch_.holdup().workers(), testing::ElementsAre(2));
  EXPECT_TRUE(watch_.Warns(0));
}

TEST_F(HoldupWatchTest, APrefetchedPullIsNoWait) {
  clocks_ = {{5, 5}, {5, 5}, {4, 0}};
  EXPECT_EQ(Pass(60), "");
}

TEST_F(HoldupWatchTest, AWorkerThatStoppedWhileItWaitedIsNamed) {
  Enter({0, 1, 2}, State::AWAITS_WORKERS);
  EXPECT_EQ(Pass(11), "");  // a long transfer
  worker(1).set_silent_ms(12000);
  EXPECT_THAT(Pass(1),
              testing::EndsWith("101), which has been silent for 12 s"));
  worker(1).set_live(false);
  worker(1).set_left_because("dead");
  Enter({1}, State::BUSY);
  EXPECT_THAT(Pass(1), testing::EndsWith("101), which has lost its lease"));
  worker(1).set_left_because("done");
  EXPECT_EQ(Pass(1), "");
}

TEST_F(HoldupWatchTest, AChoreIsShownButIsNoFaultForTenMinutes) {
  for (const auto chore : {State::STARTING, State::SAVING, State::EVALUATING}) {
    Enter({0}, chore);
    Enter({2}, State::AWAITS_WORKERS);  // rank 1 waits in a call of its own
    EXPECT_EQ(Pass(599), "");
    EXPECT_THAT(watch_.holdup().workers(), testing::ElementsAre(0));
    EXPECT_THAT(Pass(1), testing::HasSubstr("(h, pid 100), which is "));
  }
}

TEST_F(HoldupWatchTest, TheTimeOfASaveDoesNotCountAfterIt) {
  Enter({0}, State::SAVING);
  Enter({1, 2}, State::AWAITS_WORKERS);
  Pass(60);
  Enter({0}, State::BUSY);
  EXPECT_EQ(Pass(9), "");
  EXPECT_NE(Pass(1), "");
}

TEST_F(HoldupWatchTest, AWorkerMayTakeTwiceAsLongAsItsPeers) {
  Pass(100);  // all evaluate
  Enter({0, 2}, State::AWAITS_WORKERS);
  EXPECT_EQ(Pass(99), "");
  EXPECT_NE(Pass(1), "");
}

TEST_F(HoldupWatchTest, AnIdleWorkerDoesNotBlameLongSteps) {
  progress(1).set_compute_ms(30000);
  progress(2).set_compute_ms(30000);
  Enter({0}, State::AWAITS_WORKERS);
  EXPECT_EQ(Pass(35), "");
}

TEST_F(HoldupWatchTest, AWorkerThatWaitsForServersHasTimeForAFailover) {
  Enter({0, 2}, State::AWAITS_WORKERS);
  Enter({1}, State::AWAITS_SERVERS);
  EXPECT_EQ(Pass(29), "");
  EXPECT_THAT(Pass(1), testing::EndsWith("101), which waits for servers"));
}

TEST_F(HoldupWatchTest, TheRankWithTheFewestCollectivesIsAwaited) {
  for (const int rank : {0, 1, 2}) activity(rank).set_collectives(8);
  EXPECT_EQ(Pass(11), "");
  for (const int rank : {0, 1, 2})
    activity(rank).set_collectives(10 - rank % 2);
  EXPECT_THAT(Pass(11), testing::HasSubstr("10 s for rank 1 (h, pid 101)"));
}

TEST_F(HoldupWatchTest, AnOldWorkerIsJudgedOnlyByItsClock) {
  progress(1).clear_activity();
  progress(1).set_compute_ms(100);  // with its all-reduce
  EXPECT_EQ(Train(20, 900), "");
  EXPECT_FALSE(watch_.covers_all());
  Enter({0, 2}, State::AWAITS_WORKERS);
  EXPECT_EQ(Pass(20), "");
  Enter({0, 2}, State::AWAITS_SERVERS);
  clocks_ = {{5, 5}, {4, 0}, {5, 5}};
  Train(1, 0);
  EXPECT_THAT(Pass(10), testing::HasSubstr("for rank 1 (h, pid 101)"));
}

TEST_F(HoldupWatchTest, NamesAWorkerThatIsSlowForTenSeconds) {
  progress(1).set_compute_ms(50);
  EXPECT_EQ(Train(10, 800), "");
  EXPECT_EQ(Train(1, 800),
            "2 workers wait for rank 1 (h, pid 101), which needs 50.0 ms of "
            "its own per step against 10.0");
  progress(1).set_compute_ms(15);
  EXPECT_NE(Train(1, 300), "");
  EXPECT_EQ(Pass(6), "");  // the figures are out of date
}

TEST_F(HoldupWatchTest, ASlowWorkerForWhichNobodyWaitsIsNoHoldup) {
  progress(1).set_compute_ms(50);
  EXPECT_EQ(Train(60, 100), "");
}

TEST_F(HoldupWatchTest, ASlowWorkerThatCostsLittleOfTheStepIsNoHoldup) {
  progress(1).set_compute_ms(50);
  progress(1).set_step_ms_p50(1000);
  EXPECT_EQ(Train(60, 800), "");
}

TEST_F(HoldupWatchTest, WorkersThatAreSlowInTurnAreNoHoldup) {
  for (int turn = 0; turn < 10; ++turn) {
    progress(1).set_compute_ms(turn % 2 == 0 ? 50 : 10);
    EXPECT_EQ(Train(8, 800), "");
  }
}

}  // namespace
}  // namespace paramo::health
