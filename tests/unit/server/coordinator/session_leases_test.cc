#include "server/coordinator/session_leases.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "common/base/limits.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/stored.pb.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;

// A period is one hour.
class SessionLeasesTest : public testing::Test {
 protected:
  SessionLeasesTest() { leases_.Tick(now_, last_opened_, state_); }

  // Returns the ended sessions after that time.
  v1::EndedSessions Pass(int hours) {
    for (int hour = 0; hour < hours; ++hour) {
      leases_.Tick(now_ += absl::Hours(1), last_opened_, state_);
    }
    v1::ClusterState published;
    leases_.FillState(published);
    return published.ended_sessions();
  }

  SessionLeases leases_{absl::Hours(16)};
  v1::ClusterState state_;
  absl::Duration now_;
  SessionId last_opened_ = 10;
};

TEST_F(SessionLeasesTest, ASessionEndsAWholeLeaseAfterItsLastRenewal) {
  Pass(1);
  last_opened_ = 20;
  Pass(4);
  leases_.Renew(7);  // in the sixth hour
  EXPECT_EQ(Pass(11).up_to(), 0u);
  EXPECT_EQ(Pass(1).up_to(), 10u);
  EXPECT_THAT(Pass(4).except(), ElementsAre(7));
  leases_.Renew(8);  // it has ended
  EXPECT_THAT(Pass(1).except(), IsEmpty());
  EXPECT_EQ(Pass(0).up_to(), 20u);
}

TEST_F(SessionLeasesTest, OnlyLiveMembersOfJobsAreRenewed) {
  v1::JobState& job = *state_.add_jobs();
  job.add_members()->set_session(3);
  job.add_members()->set_session(4);
  job.mutable_members(1)->set_left(true);
  EXPECT_THAT(Pass(100).except(), ElementsAre(3));
}

TEST_F(SessionLeasesTest, AnotherCoordinatorContinuesTheLeases) {
  Pass(10);
  leases_.Renew(7);
  EXPECT_EQ(leases_.Tick(now_ += absl::Minutes(1), last_opened_, state_),
            SessionLeases::Change::kStore);
  v1::StoredSessionLeases stored;
  leases_.Save(stored);
  leases_.Load(stored);
  leases_.Tick(now_ += absl::Hours(1000), last_opened_, state_);
  EXPECT_EQ(Pass(6).up_to(), 0u);
  EXPECT_THAT(Pass(1).except(), ElementsAre(7));
}

TEST_F(SessionLeasesTest, TooManyRenewalsEndNoSession) {
  last_opened_ = 2 * kSessionsPerShardMax;
  Pass(10);
  for (SessionId id = 1; id <= kSessionsPerShardMax + 1; ++id)
    leases_.Renew(id);
  v1::StoredSessionLeases stored;
  leases_.Save(stored);
  EXPECT_LT(stored.ByteSizeLong(), 100u);
  EXPECT_EQ(Pass(16).up_to(), 0u);
}

}  // namespace
}  // namespace paramo
