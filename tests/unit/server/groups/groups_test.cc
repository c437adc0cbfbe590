#include "server/coordinator/groups/groups.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "absl/strings/str_cat.h"
#include "paramo/v1/rendezvous.pb.h"

namespace paramo {
namespace {

using Request = v1::PollGroupRequest;
using ::testing::HasSubstr;

// Starts with members a_ and b_ in generation 1, with a lease of 1 s.
class GroupsTest : public ::testing::Test {
 protected:
  GroupsTest() {
    for (Request* member : {&a_, &b_, &a_}) Poll(*member);
  }

  static Request Member(int id) {
    Request request;
    v1::GroupSpec& spec = *request.mutable_spec();
    spec.set_name("g");
    spec.set_size(2);
    spec.set_min_size(1);
    spec.set_max_size(2);
    spec.set_lease_ms(1000);
    request.mutable_member()->set_id(id);
    request.mutable_member()->set_address(absl::StrCat("host:", id));
    return request;
  }

  // Updates the member as a client does, and returns the problem or error.
  std::string Poll(Request& member) {
    v1::PollGroupReply response;
    const absl::Status status = groups_->Poll(member, now_, response);
    if (!status.ok()) return status.ToString();
    member.set_registry(response.registry());
    if (response.running() != 0) member.set_awaits(response.running());
    if (response.has_generation()) {
      *member.mutable_generation() = response.generation();
      member.set_state(Request::ACTIVE);
    }
    return response.problem();
  }

  std::string Poll(Request& member, Request::State state) {
    member.set_state(state);
    return Poll(member);
  }

  // Lets time pass, during which only these members poll.
  void Pass(int milliseconds, std::initializer_list<Request*> members = {}) {
    for (int passed = 0; passed < milliseconds; passed += 100) {
      now_ += absl::Milliseconds(100);
      groups_->Tick(now_);
      for (Request* member : members) Poll(*member);
    }
  }

  std::unique_ptr<Groups> groups_ = std::make_unique<Groups>(1);
  absl::Duration now_;
  Request a_ = Member(1);
  Request b_ = Member(2);
  Request spare_ = Member(3);
};

TEST_F(GroupsTest, RefusesAnotherReleaseBesideLiveMembers) {
  spare_.mutable_member()->set_build("paramo 0.11.0");
  EXPECT_THAT(Poll(spare_), HasSubstr("leases have not expired"));
  Poll(a_);
  const std::string refusal = Poll(spare_);
  EXPECT_THAT(refusal, HasSubstr("INVALID_ARGUMENT"));
  EXPECT_THAT(refusal, HasSubstr("has workers of release 0.10.0"));
}

TEST_F(GroupsTest, AnotherReleaseReplacesKilledMembers) {
  Request other = Member(4);
  for (Request* member : {&spare_, &other}) {
    member->mutable_member()->set_build("paramo 0.11.0");
  }
  Pass(1500, {&spare_, &other});
  EXPECT_EQ(spare_.generation().peers_size(), 2);
}

// Starts without members. a_ states no lease, and the default is 6 s.
class GroupLeaseTest : public GroupsTest {
 protected:
  GroupLeaseTest() {
    Restart(2);
    a_ = Member(1);
    b_ = Member(2);
    a_.mutable_spec()->set_lease_is_default(true);
  }

  void Restart(uint64_t id) {
    groups_ = std::make_unique<Groups>(
        id, [](const v1::GroupSpec&) { return absl::Seconds(6); });
  }

  // Returns 0 if the member is not admitted.
  uint64_t PollLease(const Request& member) {
    v1::PollGroupReply response;
    groups_->Poll(member, now_, response).IgnoreError();
    return response.lease_ms();
  }
};

TEST_F(GroupLeaseTest, AStatedLeaseMayOnlyShortenTheDefault) {
  EXPECT_EQ(PollLease(a_), 6000u);
  for (const uint64_t refused_ms : {2999, 6001}) {
    spare_.mutable_spec()->set_lease_ms(refused_ms);
    EXPECT_EQ(PollLease(spare_), 0u);
  }
  b_.mutable_spec()->set_lease_ms(3000);
  EXPECT_EQ(PollLease(b_), 3000u);
  EXPECT_EQ(PollLease(a_), 3000u);
}

TEST_F(GroupLeaseTest, AnAdoptedLeaseOutlastsTheCoordinator) {
  b_.mutable_spec()->set_lease_ms(60'000);
  for (Request* member : {&b_, &a_, &b_}) Poll(*member);
  EXPECT_EQ(PollLease(a_), 60'000u);
  Restart(3);
  EXPECT_EQ(Poll(a_), "");
  EXPECT_EQ(Poll(b_), "");
  EXPECT_EQ(PollLease(a_), 60'000u);
}

TEST_F(GroupsTest, ReportsASilentRankWithinItsLease) {
  now_ = absl::Milliseconds(800);
  EXPECT_EQ(Poll(a_), "");
  now_ = absl::Milliseconds(900);
  EXPECT_EQ(Poll(a_), "rank 1 (host:2) did not renew its lease");
  EXPECT_THAT(Poll(b_), HasSubstr("this member did not renew"));
}

TEST_F(GroupsTest, LeavingLetsPeersFinishTheirCall) {
  Poll(b_, Request::LEAVING);
  EXPECT_EQ(Poll(a_), "");
}

TEST_F(GroupsTest, ARepeatedRequestGetsTheSameGeneration) {
  Request repeated = Member(2);
  Poll(repeated);
  EXPECT_EQ(repeated.generation().token(), b_.generation().token());
  EXPECT_EQ(Poll(a_), "");
}

TEST_F(GroupsTest, ASpareTakesAFreeRankButIsNotTheSource) {
  EXPECT_EQ(Poll(spare_), "all 2 ranks are taken");
  Poll(a_, Request::LEAVING);
  EXPECT_THAT(Poll(b_), HasSubstr("host:3 is joining"));
  b_.set_order(1);
  Poll(b_, Request::WAITING);
  ASSERT_EQ(b_.generation().number(), 2);
  EXPECT_EQ(b_.generation().peers(0).id(), 3);
  EXPECT_EQ(b_.generation().source(), 1);
}

TEST_F(GroupsTest, ARestartedCoordinatorWaitsForAllRanks) {
  groups_ = std::make_unique<Groups>(2);
  EXPECT_EQ(Poll(a_), "");
  EXPECT_THAT(Poll(a_, Request::WAITING), HasSubstr("rank 1"));
  Poll(b_, Request::WAITING);
  EXPECT_EQ(b_.generation().number(), 2);
  EXPECT_EQ(b_.generation().peers_size(), 2);
}

void Sign(Request& member, const std::string& signature) {
  member.set_signature(signature);
  member.set_signature_hash(std::hash<std::string>()(signature));
}

TEST_F(GroupsTest, RefusesAJoinerWithAnotherSignature) {
  Sign(a_, "w: float32[4]\n");
  EXPECT_EQ(Poll(a_), "");
  EXPECT_EQ(Poll(b_), "");  // no signature matches any
  Sign(spare_, "a: 1\nb: 1\nw: float32[5]\nx: 1\ny: 1\n");
  EXPECT_THAT(Poll(spare_), HasSubstr("leases have not expired"));
  EXPECT_EQ(Poll(a_), "");
  EXPECT_THAT(Poll(spare_),
              HasSubstr("'b' is 1 here and missing in the group; 'w' is "
                        "float32[5] here and float32[4] in the group; 2 more"));
  EXPECT_EQ(Poll(a_), "");
}

TEST_F(GroupsTest, AWrongJoinerCannotDisplaceMembersAfterARestart) {
  Sign(a_, "w: float32[4]\n");
  Sign(spare_, "w: float32[5]\n");
  groups_ = std::make_unique<Groups>(2);
  EXPECT_EQ(Poll(spare_), "1 of 2 members are present");
  EXPECT_EQ(Poll(a_), "");
  EXPECT_THAT(Poll(spare_), HasSubstr("another model"));
  EXPECT_EQ(Poll(a_), "");
  EXPECT_THAT(Poll(spare_), HasSubstr("INVALID_ARGUMENT"));
}

TEST_F(GroupsTest, AGenerationContinuesAfterAllLeasesExpired) {
  for (int outage = 0; outage < 2; ++outage) {
    Pass(60'000);
    EXPECT_TRUE(groups_->CheckIdle("g").ok());
    EXPECT_EQ(Poll(a_), "");
    EXPECT_EQ(Poll(b_), "");
  }
  EXPECT_EQ(a_.generation().number(), 1);
}

TEST_F(GroupsTest, ARankThatComesBackWaitsOneLeaseForTheOthers) {
  Pass(5000);
  EXPECT_THAT(Poll(a_, Request::WAITING), HasSubstr("rank 1"));
  Pass(900, {&a_});
  EXPECT_EQ(a_.generation().number(), 2);
  EXPECT_EQ(a_.generation().peers_size(), 1);
  EXPECT_THAT(Poll(b_), HasSubstr("this member did not renew"));
}

TEST_F(GroupsTest, SilentMembersCannotDisplaceANewerGroup) {
  Pass(1000);
  spare_.mutable_spec()->set_size(1);
  EXPECT_EQ(Poll(spare_), "");
  EXPECT_THAT(Poll(a_), HasSubstr("FAILED_PRECONDITION"));
  EXPECT_EQ(Poll(spare_), "");
  Pass(1000);  // nor once that group is silent too
  EXPECT_THAT(Poll(b_), HasSubstr("FAILED_PRECONDITION"));
  EXPECT_EQ(Poll(spare_), "");
}

TEST_F(GroupsTest, AnOutdatedMemberWaitsForTheRanksThatWentOn) {
  a_.set_state(Request::WAITING);
  Pass(900, {&a_});
  ASSERT_EQ(a_.generation().number(), 2);
  Pass(5000);
  EXPECT_THAT(Poll(b_, Request::WAITING), HasSubstr("are silent"));
  EXPECT_EQ(Poll(a_), "");
  Poll(b_);
  Poll(a_, Request::WAITING);
  EXPECT_EQ(a_.generation().peers_size(), 2);
}

TEST_F(GroupsTest, AnOutdatedMemberCannotContinueTheGroupAlone) {
  a_.set_state(Request::WAITING);
  Pass(900, {&a_});
  Pass(5000);
  b_.set_state(Request::WAITING);
  Pass(1000, {&b_});
  Pass(100);
  EXPECT_THAT(Poll(b_), HasSubstr("FAILED_PRECONDITION"));
}

TEST_F(GroupsTest, ASilentMemberCannotContinueAGroupThatHasFinished) {
  Pass(900, {&a_});
  Poll(a_, Request::LEAVING);
  EXPECT_THAT(Poll(b_, Request::WAITING), HasSubstr("FAILED_PRECONDITION"));
}

TEST_F(GroupsTest, SilentMembersCannotContinueAForgottenGroup) {
  Pass(1000);
  groups_->Forget("g");
  EXPECT_THAT(Poll(a_), HasSubstr("FAILED_PRECONDITION"));
}

TEST_F(GroupsTest, SparesThatWereSilentTooLetTheRanksComeBack) {
  Request other = Member(4);
  Pass(100, {&spare_, &other});
  Pass(5000);
  Pass(900, {&spare_, &other});
  EXPECT_EQ(Poll(a_), "");
  EXPECT_EQ(Poll(spare_), "all 2 ranks are taken");
}

TEST_F(GroupsTest, ASpareIsRefusedWhenTheLastRankLeaves) {
  Poll(spare_);
  Poll(a_, Request::LEAVING);
  Request next = Member(4);  // such as a_, on its way to another run
  Poll(next);
  Poll(b_, Request::LEAVING);
  EXPECT_EQ(Poll(next), "1 of 2 members are present");
  EXPECT_THAT(Poll(spare_), HasSubstr("ended while this member waited"));
}

TEST_F(GroupsTest, ASpareThatTakesOverResumesAlone) {
  spare_.set_takes_over(true);
  Poll(spare_);
  Poll(a_, Request::LEAVING);
  Poll(b_, Request::LEAVING);
  Pass(2100, {&spare_});
  EXPECT_EQ(spare_.generation().peers_size(), 1);
}

TEST_F(GroupsTest, OnlyARunThatResumesStartsWithFewerMembers) {
  Pass(1000);
  Pass(5000, {&spare_});
  EXPECT_EQ(Poll(spare_), "1 of 2 members are present");
  Poll(spare_, Request::LEAVING);

  Request again = Member(4);
  again.set_resumes(true);
  Pass(2000, {&again});  // it arrives after 100 ms; the grace is two leases
  EXPECT_EQ(again.generation().number(), 0);
  Pass(100, {&again});
  EXPECT_EQ(again.generation().peers_size(), 1);
}

TEST_F(GroupsTest, AJoinerWithAnotherSizeReplacesOnlyDeadMembers) {
  spare_.mutable_spec()->set_size(1);
  Request refused = spare_;
  refused.mutable_member()->set_id(4);
  Poll(refused);
  Poll(a_);
  EXPECT_THAT(Poll(refused), HasSubstr("INVALID_ARGUMENT"));

  EXPECT_THAT(Poll(spare_), HasSubstr("leases have not expired"));
  Pass(900, {&spare_});
  EXPECT_EQ(spare_.generation().peers_size(), 1);
}

TEST_F(GroupsTest, RejectsAnInconsistentGeneration) {
  a_.mutable_generation()->set_source(2);
  EXPECT_THAT(Poll(a_), HasSubstr("source"));
  b_.mutable_generation()->mutable_peers(0)->set_id(2);
  EXPECT_THAT(Poll(b_), HasSubstr("same id"));
}

}  // namespace
}  // namespace paramo
