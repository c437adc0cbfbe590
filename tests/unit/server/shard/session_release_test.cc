// Sessions that become idle, and sessions whose leases end.
#include <gmock/gmock.h>

#include <vector>

#include "absl/strings/str_cat.h"
#include "tests/unit/server/shard/shard_harness.h"

namespace paramo {
namespace {

using ::testing::Each;
using wire::Reason;

class SessionReleaseTest : public ::testing::Test {
 protected:
  SessionReleaseTest() { h_.Apply(); }

  // Subtracts 1 from the row if it is applied.
  std::unique_ptr<ShardHarness::Sent> Push(SessionId session, SeqNo seq) {
    wire::SectionHeader header = h_.Header();
    header.session = session;
    header.session_epoch = 1;
    header.seq = seq;
    return h_.Push(header, {key_}, {1, 1, 1});
  }
  bool Succeeds(SessionId session, SeqNo seq) {
    return Push(session, seq)->code() == absl::StatusCode::kOk;
  }
  bool IsExpired(SessionId session, SeqNo seq) {
    return Push(session, seq)->reason() == Reason::kSessionExpired;
  }
  void End(const EndedSessions& ended) {
    h_.view().ended_sessions = ended;
    h_.Apply();
  }
  // Returns the memory of the sessions afterwards.
  int64_t AgeAt(absl::Duration now) {
    h_.shard().Post([&] { h_.shard().AgeSessions(now, closed_); });
    return h_.counters().session_bytes.Value();
  }
  size_t Sessions() { return h_.shard().Report().sessions; }

  ShardHarness h_;
  ClosedSessions closed_;
  const Key key_ = KeysOf(2, 1)[0];
};

TEST_F(SessionReleaseTest, Rule2_12_ALateRetryIsRefusedAlsoAfterARestart) {
  ASSERT_TRUE(Succeeds(5, 1));
  End({.up_to = 7});
  for (const auto next : {&ShardHarness::Kill, &ShardHarness::Restart}) {
    EXPECT_TRUE(IsExpired(5, 1));
    (h_.*next)();
    EXPECT_EQ(Sessions(), 0u);
  }
  h_.view().ended_sessions = {};  // as after `paramo cluster recover`
  h_.Restart();
  EXPECT_TRUE(IsExpired(5, 1));
  EXPECT_THAT(h_.Row(key_), Each(-1));
  EXPECT_TRUE(Succeeds(8, 1));
}

TEST_F(SessionReleaseTest, Rule2_12_ALiveSessionGoesOnEvenIfItIsNewHere) {
  ASSERT_TRUE(Succeeds(4, 1));
  End({.up_to = 7, .except = {4, 6}});
  h_.Restart();
  EXPECT_TRUE(Succeeds(4, 1));  // a duplicate
  EXPECT_TRUE(Succeeds(4, 2));
  EXPECT_TRUE(Succeeds(6, 1));
  EXPECT_THAT(h_.Row(key_), Each(-3));
  End({.up_to = 7, .except = {6}});
  EXPECT_EQ(Sessions(), 1u);
}

TEST_F(SessionReleaseTest, Rule2_12_AnExceptionRevivesNoSession) {
  ASSERT_TRUE(Succeeds(5, 1));
  End({.up_to = 5});
  End({.up_to = 9, .except = {5}});
  EXPECT_TRUE(IsExpired(5, 1));
}

TEST_F(SessionReleaseTest, AMemberOfAJobIsKeptWithItsAnswers) {
  h_.Join(0, 5);
  ASSERT_TRUE(Succeeds(5, 1));
  End({.up_to = 9});
  AgeAt(absl::ZeroDuration());
  AgeAt(absl::Hours(5));
  EXPECT_TRUE(Succeeds(5, 1));
  EXPECT_THAT(h_.Row(key_), Each(-1));
}

TEST_F(SessionReleaseTest, LogsAReleaseOnce) {
  ASSERT_TRUE(Succeeds(5, 1));
  End({.up_to = 7});
  EXPECT_EQ(Sessions(), 0u);
  const Lsn released = h_.port().log().back().lsn();
  h_.Apply();
  EXPECT_EQ(h_.port().log().back().lsn(), released);
}

TEST_F(SessionReleaseTest, Rule2_13_AnIdleSessionAcknowledgesItsLastPushes) {
  for (SeqNo seq = 1; seq <= 3; ++seq) ASSERT_TRUE(Succeeds(5, seq));
  const auto checksum = h_.shard().Checksum();
  AgeAt(absl::ZeroDuration());
  const int64_t with_answers = AgeAt(absl::Milliseconds(kDeadlineMaxMs));
  EXPECT_TRUE(Succeeds(5, 1));
  AgeAt(absl::Minutes(15));
  EXPECT_LT(AgeAt(absl::Minutes(16)), with_answers);  // the gate has gone too
  EXPECT_EQ(h_.shard().Checksum(), checksum);
  h_.Restart();
  EXPECT_TRUE(Succeeds(5, 3));
  EXPECT_TRUE(Succeeds(5, 4));  // it overtakes the retries of 1 and 2
  h_.Restart();
  for (SeqNo seq = 1; seq <= 4; ++seq) EXPECT_TRUE(Succeeds(5, seq));
  EXPECT_THAT(h_.Row(key_), Each(-4));
  for (SeqNo seq = 5; seq <= kSessionWindow + 1; ++seq) Push(5, seq);
  EXPECT_TRUE(IsExpired(5, 1));
  EXPECT_TRUE(Succeeds(5, 2));
}

TEST_F(SessionReleaseTest, Rule2_13_ALateRetryLearnsOfItsRefusal) {
  wire::SectionHeader header = h_.Header();
  header.session = 5;
  header.session_epoch = 1;
  header.seq = 1;
  const auto push_short_row = [&] { return h_.Push(header, {key_}, {1}); };
  ASSERT_EQ(push_short_row()->reason(), Reason::kDimensions);
  ASSERT_TRUE(Succeeds(5, 2));
  AgeAt(absl::ZeroDuration());
  AgeAt(absl::Hours(5));
  EXPECT_EQ(push_short_row()->reason(), Reason::kDimensions);
  EXPECT_TRUE(Succeeds(5, 2));
  EXPECT_THAT(h_.Row(key_), Each(-1));
}

TEST_F(SessionReleaseTest, StoredSessionsShrinkAndAreThenReleased) {
  constexpr int kClients = 200;
  for (SessionId id = 1; id <= kClients; ++id) {
    for (SeqNo seq = 1; seq <= kSessionWindow; ++seq) Push(id, seq);
  }
  h_.Restart();
  const Gauge& bytes = h_.counters().session_bytes;
  AgeAt(absl::ZeroDuration());
  EXPECT_GT(bytes.Value(), kClients * 1024);
  AgeAt(absl::Minutes(15));
  EXPECT_LT(bytes.Value(), kClients * 64);
  End({.up_to = kClients});
  AgeAt(absl::Minutes(16));
  EXPECT_LT(bytes.Value(), 64);
}

TEST_F(SessionReleaseTest, Rule2_14_AClosedSessionKeepsOnlyItsNumber) {
  constexpr SessionId kClients = 200;
  for (SessionId id = 1; id <= kClients; ++id) {
    closed_.Add(std::vector<SessionId>{
        id});  // a backup may hear of that before it has the pushes
    for (SeqNo seq = 1; seq <= kSessionWindow; ++seq) Push(id, seq);
  }
  constexpr SessionId kOpen = kClients + 1;
  ASSERT_TRUE(Succeeds(kOpen, 1));
  const auto checksum = h_.shard().Checksum();
  AgeAt(absl::ZeroDuration());
  AgeAt(absl::Seconds(1));  // the gates go
  EXPECT_LT(h_.counters().session_bytes.Value(), kClients * 64);
  EXPECT_EQ(h_.shard().Checksum(), checksum);
  const std::vector<float> row = h_.Row(key_);
  EXPECT_TRUE(IsExpired(1, kSessionWindow));  // a copy that was delayed
  EXPECT_TRUE(Succeeds(kOpen, 1));
  EXPECT_EQ(h_.Row(key_), row);
}

TEST(ClosedSessions, KeepsTheNewest) {
  ClosedSessions closed;
  for (SessionId id = 1; id <= kSessionsPerShardMax + 1; ++id) {
    closed.Add(std::vector<SessionId>{id, id});
  }
  EXPECT_FALSE(closed.Contains(1));
  EXPECT_TRUE(closed.Contains(2));
}

TEST(JobMetrics, OnlyTheLastEndedJobsKeepTheirHistograms) {
  MetricsRegistry metrics;
  ShardCounters counters(metrics);
  const auto running = counters.StalenessOf("running");
  for (int job = 0; job < 50; ++job) counters.StalenessOf(absl::StrCat(job));
  const std::string page = metrics.PrometheusText();
  EXPECT_THAT(page, testing::HasSubstr("job=\"running\""));
  EXPECT_THAT(page, testing::HasSubstr("job=\"42\""));
  EXPECT_THAT(page, testing::Not(testing::HasSubstr("job=\"40\"")));
}

}  // namespace
}  // namespace paramo
