#include "server/serving/admission/work_queue.h"

#include <gtest/gtest.h>

#include <deque>
#include <thread>
#include <vector>

#include "common/serving/overload.h"

namespace paramo::serving {
namespace {

// One request runs at a time, and takes 10 ms.
class WorkQueueTest : public testing::Test {
 protected:
  static bool Stays() { return false; }

  WorkQueueTest() {
    EXPECT_TRUE(Join(absl::Seconds(1)).ok());
    clock_.Advance(absl::Milliseconds(10));
    turns_.clear();
  }

  absl::Status Join(absl::Duration time_left,
                    WorkQueue::Origin origin = WorkQueue::Origin::kClient) {
    absl::Status status = turns_.emplace_back(queue_).Join(time_left, origin);
    if (!status.ok()) turns_.pop_back();
    return status;
  }

  FakeClock clock_;
  WorkQueue queue_{{.work = "searches", .waiting_max = 20}, clock_};
  std::deque<WorkQueue::Turn> turns_;
};

TEST_F(WorkQueueTest, RefusesWhatWouldTakeOverHalfOfItsTime) {
  while (Join(absl::Milliseconds(100)).ok()) continue;
  EXPECT_EQ(turns_.size(), 5U);
  while (Join(absl::Milliseconds(100), WorkQueue::Origin::kPeer).ok()) continue;
  EXPECT_EQ(turns_.size(), 7U);  // three quarters
  while (Join(absl::Hours(1)).ok()) continue;
  EXPECT_EQ(turns_.size(), 21U);
  EXPECT_TRUE(IsOverloaded(queue_.CheckLoad()));
  clock_.Advance(absl::Seconds(3));
  EXPECT_TRUE(queue_.CheckLoad().ok());
}

TEST_F(WorkQueueTest, HasRoomExactlyForTheRequestsThatCanJoin) {
  for (int i = 0; i < 8; ++i) {
    const absl::Status room =
        queue_.CheckRoom(absl::Milliseconds(100), WorkQueue::Origin::kClient);
    EXPECT_EQ(room.ok(), i < 5);
    EXPECT_EQ(room, Join(absl::Milliseconds(100)));
  }
}

TEST_F(WorkQueueTest, KeepsItsRateAtFourTimesItsCapacity) {
  for (int period = 0; period < 1000; ++period) {
    for (int i = 0; i < 4; ++i) Join(absl::Milliseconds(200)).IgnoreError();
    ASSERT_TRUE(turns_.front().Await(Stays).ok());
    clock_.Advance(absl::Milliseconds(10));
    turns_.pop_front();
    ASSERT_LT(turns_.size(), 10U);  // so each is answered within 100 ms
  }
}

TEST_F(WorkQueueTest, StaysShortAfterARefusal) {
  const auto fill = [&] {
    while (Join(absl::Milliseconds(400)).ok()) continue;
    return turns_.size();
  };
  EXPECT_EQ(fill(), 20U);
  while (turns_.size() > 1) turns_.pop_back();
  EXPECT_EQ(fill(), 9U);
  clock_.Advance(kSheddingTime);
  EXPECT_EQ(fill(), 20U);
}

TEST_F(WorkQueueTest, ReportsAShortageOfMemoryButStaysLong) {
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
  clock_.Advance(absl::Milliseconds(70));  // too late for the reply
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
      ASSERT_TRUE(turn.Join(absl::Hours(1), WorkQueue::Origin::kClient).ok());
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
