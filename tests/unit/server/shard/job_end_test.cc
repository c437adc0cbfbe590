// The end of a job on one shard: its last steps, and forgetting it.
#include <gmock/gmock.h>

#include "tests/unit/server/shard/shard_harness.h"

namespace paramo {
namespace {

using ::testing::Each;

class JobEndTest : public ::testing::Test {
 protected:
  // Worker 0 completes two steps, whose rounds wait for worker 1.
  JobEndTest() {
    h_.Join(0, 100);
    h_.Join(1, 101);
    h_.Push(Step(100, 0), {key_}, {1, 1, 1});
    h_.Push(Step(100, 1), {key_}, {2, 2, 2});
  }

  wire::SectionHeader Step(SessionId session, WorkerClock clock) {
    wire::SectionHeader header = h_.Header();
    header.session = session;
    header.session_epoch = 1;
    header.seq = clock + 1;
    header.clock = clock;
    header.flags = wire::kFlagEndOfClock;
    return header;
  }

  int StoredJobs() {
    v1::ShardState state;
    EXPECT_TRUE(state.ParseFromString(h_.shard().checkpoints().Begin().state));
    return state.jobs_size();
  }

  void DeleteJob() {
    h_.view().jobs.clear();
    h_.Apply();
  }

  ShardHarness h_{SyncKind::kBsp};
  Key key_ = KeysOf(2, 1)[0];
};

TEST_F(JobEndTest, StepsAreAppliedWhenTheirWorkerLeavesFirst) {
  h_.Leave(0);
  EXPECT_THAT(h_.Row(key_), Each(0));
  h_.Leave(1);
  EXPECT_THAT(h_.Row(key_), Each(-3));
  EXPECT_EQ(h_.rounds().Snapshot().at(1), 2u);
  EXPECT_EQ(StoredJobs(), 1);  // it is not over, so it can resume
}

TEST_F(JobEndTest, FinishedJobIsForgottenAfterItsLastMemberLeaves) {
  h_.view().jobs[0].over = true;
  h_.Leave(0);
  EXPECT_EQ(StoredJobs(), 1);
  h_.Leave(1);
  EXPECT_EQ(StoredJobs(), 0);
  const Lsn lsn = h_.shard().Report().lsn;
  h_.Apply();
  EXPECT_EQ(h_.shard().Report().lsn, lsn);
  h_.Kill();
  EXPECT_EQ(StoredJobs(), 0);
  EXPECT_THAT(h_.Row(key_), Each(-3));
}

TEST_F(JobEndTest, DeletedJobKeepsItsStepsAndRefusesItsWorkers) {
  const auto parked = h_.Pull(Step(100, 2), {key_});
  DeleteJob();
  EXPECT_EQ(parked->reason(), wire::Reason::kNotAMember);
  EXPECT_EQ(StoredJobs(), 0);
  h_.Restart();
  EXPECT_EQ(h_.Push(Step(101, 0), {key_}, {9, 9, 9})->reason(),
            wire::Reason::kNotAMember);
  EXPECT_THAT(h_.Row(key_), Each(-3));
}

}  // namespace
}  // namespace paramo
