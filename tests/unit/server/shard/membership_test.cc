// What a shard logs and keeps when the workers of a job are replaced.
#include <gmock/gmock.h>

#include "paramo/v1/log_record.pb.h"
#include "tests/unit/server/shard/shard_harness.h"

namespace paramo {
namespace {

using ::testing::Each;
using ::testing::ElementsAre;
using wire::Reason;

class ShardMembersTest : public ::testing::Test {
 protected:
  std::vector<MemberView>& members() { return h_.view().jobs[0].members; }
  MemberView& Member(SessionId session) {
    return *std::ranges::find(members(), session, &MemberView::session);
  }
  SessionId Add(WorkerId rank, WorkerClock first_clock = 0) {
    const SessionId session = ++h_.view().newest_session;
    members().push_back({rank, session, epoch_, first_clock, false, 0});
    h_.Apply();
    return session;
  }
  void Depart(SessionId session, WorkerClock first_without) {
    Member(session).left = true;
    Member(session).left_clock = first_without;
    h_.Apply();
  }
  void Omit(SessionId session) {
    std::erase_if(members(), [session](const MemberView& member) {
      return member.session == session;
    });
  }
  // Follows the coordinator's steps, and returns the successor.
  SessionId Replace(SessionId session) {
    const WorkerId rank = Member(session).worker;
    Depart(session, kUndecidedRound);
    Depart(session, 0);
    const SessionId successor = Add(rank, kUndecidedRound);
    Member(successor).first_clock = 0;
    h_.Apply();
    Omit(session);
    return successor;
  }

  wire::SectionHeader Step(SessionId session, WorkerClock clock = 0) {
    wire::SectionHeader header = h_.Header();
    header.session = session;
    header.session_epoch = epoch_;
    header.seq = clock + 1;
    header.clock = clock;
    header.flags = wire::kFlagEndOfClock;
    return header;
  }
  void ExpectRefused(SessionId session) {
    EXPECT_EQ(h_.Push(Step(session), {key_}, {9, 9, 9})->reason(),
              Reason::kNotAMember);
    wire::SectionHeader pull = Step(session);
    pull.seq = pull.flags = 0;
    EXPECT_EQ(h_.Pull(pull, {key_})->reason(), Reason::kNotAMember);
  }

  // The payload bytes of the records that `change` appends.
  size_t BytesLoggedBy(const std::function<void()>& change) {
    const Lsn before = h_.shard().Report().lsn;
    change();
    size_t bytes = 0;
    for (const Record& record : h_.port().log()) {
      if (record.lsn() > before) bytes += record.payload.size();
    }
    return bytes;
  }
  std::vector<SessionId> SessionsInLastRecord() {
    v1::MembershipRecord record;
    EXPECT_TRUE(
        record.ParseFromString(h_.port().log().back().payload.Flatten()));
    std::vector<SessionId> sessions;
    for (const v1::Member& member : record.members()) {
      sessions.push_back(member.session());
    }
    return sessions;
  }
  size_t KnownMembers() { return h_.shard().jobs().Find(1)->members().size(); }
  size_t StateBytes() { return h_.shard().state().Save(/*epoch=*/3).size(); }

  ShardHarness h_{SyncKind::kBsp};
  const Key key_ = KeysOf(2, 1)[0];
  uint32_t epoch_ = kMemberSessionEpoch;
};

TEST_F(ShardMembersTest, AJoinLogsTheSameBesideOneMemberAndBesideMany) {
  Add(0);
  const size_t second = BytesLoggedBy([&] { Add(1); });
  for (WorkerId rank = 2; rank < 127; ++rank) Add(rank);
  EXPECT_EQ(BytesLoggedBy([&] { Add(127); }), second);
  EXPECT_GT(second, 0u);
}

TEST_F(ShardMembersTest, Rule5_8_AReplacementCostsTheSameAfterTenThousand) {
  Add(0);
  SessionId session = Replace(Add(1));
  const auto replace = [&] { session = Replace(session); };
  const size_t logged = BytesLoggedBy(replace);
  const size_t stored = StateBytes();
  for (int i = 0; i < 10'000; ++i) replace();
  EXPECT_EQ(BytesLoggedBy(replace), logged);
  EXPECT_LE(StateBytes(), stored + 4);  // the LSN is longer
  EXPECT_EQ(KnownMembers(), 3u);
}

// A replica takes the pause of rounds from the record alone.
TEST_F(ShardMembersTest, ARecordRepeatsTheUndecidedMembers) {
  Add(0);
  const SessionId dying = Add(1);
  Depart(dying, kUndecidedRound);
  const SessionId joining = Add(2, kUndecidedRound);
  EXPECT_THAT(SessionsInLastRecord(), ElementsAre(dying, joining));
}

TEST_F(ShardMembersTest, Rule5_8_ARemovedMemberIsStillRefused) {
  for (const uint32_t epoch : {kMemberSessionEpoch, uint32_t{1}}) {
    epoch_ = epoch;
    const SessionId removed = Add(epoch == 1 ? 1 : 0);
    Replace(Replace(removed));
    ASSERT_EQ(h_.shard().jobs().MemberOf(removed), nullptr);
    ExpectRefused(removed);
    const auto checksum = h_.shard().Checksum();
    for (const auto next : {&ShardHarness::Kill, &ShardHarness::Restart}) {
      (h_.*next)();
      ExpectRefused(removed);
      EXPECT_EQ(h_.shard().Checksum(), checksum);
    }
  }
  EXPECT_THAT(h_.Row(key_), Each(0));
}

TEST_F(ShardMembersTest, AMemberThatIsNewerThanTheViewIsNotTakenForAFormerOne) {
  const SessionId newer = Add(0) + 1;
  EXPECT_EQ(h_.Push(Step(newer), {key_}, {1, 1, 1})->code(),
            absl::StatusCode::kOk);
}

TEST_F(ShardMembersTest, Rule5_8_AShardThatLostADepartureDoesNotWait) {
  const SessionId lost = Add(0);
  const SessionId other = Add(1);
  h_.Push(Step(other), {key_}, {2, 2, 2});
  EXPECT_THAT(h_.Row(key_), Each(0));
  Omit(lost);
  h_.Apply();
  EXPECT_THAT(h_.Row(key_), Each(-2));
  ExpectRefused(lost);
}

}  // namespace
}  // namespace paramo
