#include <cstdint>

#include "gtest/gtest.h"
#include "paramo/v1/rendezvous.pb.h"
#include "server/coordinator/jobs/jobs.h"
#include "tests/unit/server/coordinator/job_test_util.h"

namespace paramo {
namespace {

// The cluster's default lease is 6 s.
class JobLeaseTest : public testing::Test {
 protected:
  // Returns the job's lease, or 0 if the worker is refused.
  uint32_t Open(uint32_t lease_ms, uint32_t epochs = 1) {
    v1::JobSpec spec = TestJobSpec();
    spec.set_lease_ms(lease_ms);
    spec.set_epochs(epochs);
    v1::CreateJobReply reply;
    if (!jobs_.Create(spec, &reply).ok()) return 0;
    return (*jobs_.Find(reply.job()))->spec().lease_ms();
  }

  Changes changes_;
  Jobs jobs_{changes_, absl::Seconds(6)};
};

TEST_F(JobLeaseTest, AWorkerWithoutALeaseAdoptsItsJobs) {
  ASSERT_EQ(Open(60'000), 60'000u);
  EXPECT_EQ(Open(0), 60'000u);
  EXPECT_EQ(Open(3000), 0u);
}

TEST_F(JobLeaseTest, ANewJobDoesNotInheritTheLeaseOfAnEndedOne) {
  ASSERT_EQ(Open(60'000), 60'000u);
  ASSERT_TRUE(jobs_.Stop("fashion", absl::ZeroDuration()).ok());
  EXPECT_EQ(Open(0), 6000u);
}

TEST_F(JobLeaseTest, AStatedLeaseShortensTheDefaultOnce) {
  ASSERT_EQ(Open(0), 6000u);
  EXPECT_EQ(Open(4000), 4000u);
  EXPECT_EQ(Open(0), 4000u);
  EXPECT_EQ(Open(3000), 0u);
}

TEST_F(JobLeaseTest, ARefusedWorkerLeavesTheDefault) {
  ASSERT_EQ(Open(0), 6000u);
  EXPECT_EQ(Open(2999), 0u);
  EXPECT_EQ(Open(6001), 0u);
  EXPECT_EQ(Open(3000, /*epochs=*/2), 0u);
  EXPECT_EQ(Open(0), 6000u);
}

TEST_F(JobLeaseTest, AGroupThatTrainsWithAJobOutlastsIt) {
  v1::GroupSpec group;
  group.set_name("fashion");
  EXPECT_EQ(jobs_.ChooseLease(group), absl::Seconds(6));
  group.set_joins_snapshots(true);
  EXPECT_EQ(jobs_.ChooseLease(group), absl::Seconds(9));
  ASSERT_EQ(Open(60'000), 60'000u);
  EXPECT_EQ(jobs_.ChooseLease(group), absl::Seconds(90));
}

}  // namespace
}  // namespace paramo
