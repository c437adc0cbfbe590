// The date of the majority of hosts.
#include "server/coordinator/dates/date_vote.h"

#include <gmock/gmock.h>

#include <vector>

#include "absl/strings/str_cat.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::IsEmpty;
using ::testing::Pair;

class DateVoteTest : public testing::Test {
 protected:
  static constexpr absl::Duration kRight = absl::ZeroDuration();
  static constexpr absl::Duration kYear = absl::Hours(365 * 24);
  static constexpr uint64_t kLeadersHost = 100;

  absl::Time TrueDate() const {
    return absl::FromUnixSeconds(1'800'000'000) + now_;
  }

  // Adds a server that is up on `host`, and whose date is off by `error`.
  uint32_t AddServer(uint64_t host, absl::Duration error) {
    v1::Server& server = *state_.add_servers();
    server.set_id(state_.servers_size());
    server.set_status(v1::SERVER_STATUS_UP);
    server.set_address(absl::StrCat("host", host, ":7701"));
    vote_.Cast({server.id()}, host, TrueDate() + error, now_);
    return server.id();
  }

  void MarkDown(uint32_t server) {
    state_.mutable_servers(static_cast<int>(server) - 1)
        ->set_status(v1::SERVER_STATUS_DOWN);
  }

  DateVote::Outcome Count(absl::Duration leaders_error = kRight) {
    vote_.Cast(leader_, kLeadersHost, TrueDate() + leaders_error, now_);
    return vote_.Count(state_, leader_, now_);
  }

  const DateVote::Voter leader_ = {.coordinator = "leader:7700"};
  v1::ClusterState state_;
  DateVote vote_;
  absl::Duration now_ = absl::Hours(1);
};

TEST_F(DateVoteTest, OneWrongServerIsOutvotedAndNamed) {
  AddServer(1, kRight);
  const uint32_t wrong = AddServer(2, -kYear);
  const DateVote::Outcome outcome = Count();
  EXPECT_TRUE(outcome.date.agreed);
  EXPECT_EQ(outcome.date.time, TrueDate());
  EXPECT_THAT(outcome.outliers,
              ElementsAre(Pair(DateVote::Voter{wrong}, -kYear)));
}

TEST_F(DateVoteTest, TheLeaderIsOutvotedToo) {
  AddServer(1, kRight);
  AddServer(2, kRight);
  const DateVote::Outcome outcome = Count(kYear);
  EXPECT_TRUE(outcome.date.agreed);
  EXPECT_EQ(outcome.date.time, TrueDate());
  EXPECT_THAT(outcome.outliers, ElementsAre(Pair(leader_, kYear)));
}

TEST_F(DateVoteTest, ManyServersOfOneHostHaveOneVote) {
  AddServer(1, kRight);
  for (int i = 0; i < 5; ++i) AddServer(2, kYear);
  const DateVote::Outcome outcome = Count();
  EXPECT_TRUE(outcome.date.agreed);
  EXPECT_EQ(outcome.date.time, TrueDate());
  EXPECT_EQ(outcome.outliers.size(), 5u);
}

TEST_F(DateVoteTest, ASmallDifferenceIsNoDisagreement) {
  AddServer(1, kDateTolerance);
  const DateVote::Outcome outcome = Count();
  EXPECT_TRUE(outcome.date.agreed);
  EXPECT_THAT(outcome.outliers, IsEmpty());
}

TEST_F(DateVoteTest, WithoutAMajorityNoRowIsStampedTooEarly) {
  AddServer(1, kRight);
  const DateVote::Outcome outcome = Count(-kYear);
  EXPECT_FALSE(outcome.date.agreed);
  EXPECT_TRUE(outcome.lacks_majority);
  EXPECT_EQ(outcome.date.time, TrueDate());
}

TEST_F(DateVoteTest, TheLastAgreedDateShowsWhichOfTwoClocksIsPlausible) {
  vote_.SetFloor(TrueDate() - absl::Hours(5), now_);
  AddServer(1, kRight);
  for (const absl::Duration error : {kYear, -kYear}) {
    Count(error);
    now_ += absl::Seconds(1);  // a step back must last
    const DateVote::Outcome outcome = Count(error);
    EXPECT_FALSE(outcome.date.agreed);
    EXPECT_EQ(outcome.date.time, TrueDate());
  }
}

TEST_F(DateVoteTest, OneHostIsAMajorityOnlyIfTheClusterHasNoOther) {
  AddServer(kLeadersHost, kRight);
  MarkDown(AddServer(kLeadersHost, kRight));
  EXPECT_TRUE(Count().date.agreed);
  MarkDown(AddServer(2, kRight));
  EXPECT_FALSE(Count().date.agreed);
  state_.mutable_servers(2)->set_drained(true);
  EXPECT_TRUE(Count().date.agreed);
}

TEST_F(DateVoteTest, ADelayedHeartbeatIsNoWrongClock) {
  const uint32_t server = AddServer(1, kRight);
  AddServer(2, kRight);
  const absl::Time sent = TrueDate();
  now_ += absl::Minutes(1);
  vote_.Cast({server}, 1, sent, now_);
  EXPECT_THAT(Count().outliers, IsEmpty());
}

TEST_F(DateVoteTest, ASilentStandbyLosesItsVote) {
  AddServer(1, kYear);
  vote_.Cast({.coordinator = "standby:7700"}, 2, TrueDate(), now_);
  EXPECT_TRUE(Count().date.agreed);
  now_ += absl::Minutes(1);
  EXPECT_FALSE(Count().date.agreed);
}

}  // namespace
}  // namespace paramo
