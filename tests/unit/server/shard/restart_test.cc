// What a shard hands to the store is all that it needs to go on.
#include <gmock/gmock.h>

#include "paramo/v1/shard_state.pb.h"
#include "tests/unit/server/shard/shard_harness.h"

namespace paramo {
namespace {

using ::testing::Each;
using ::testing::IsEmpty;
using wire::Outcome;

class RestartTest : public ::testing::Test {
 protected:
  ShardFlush Flush() { return h_.Flush(); }

  void Restart() {
    const uint64_t before = h_.shard().table(kTable)->Checksum();
    h_.Restart();
    EXPECT_EQ(h_.shard().table(kTable)->Checksum(), before);
  }

  wire::SectionHeader Step(SessionId session, WorkerClock clock, SeqNo seq) {
    wire::SectionHeader header = h_.Header();
    header.session = session;
    header.session_epoch = 1;
    header.seq = seq;
    header.clock = clock;
    header.flags = wire::kFlagEndOfClock;
    return header;
  }

  static constexpr ReplicaId kLearner = {2, 92};
  void AddLearner() {
    ShardConfig& config = h_.view().shards[2].config;
    config.learners = {kLearner};
    ++config.epoch;
    h_.Apply();
  }
  // The learner says that it has all up to `lsn`.
  void Acknowledge(Lsn lsn) {
    const ShardConfig& config = h_.view().shards[2].config;
    PeerMessage message;
    message.kind = PeerMessage::Kind::kAck;
    message.shard = 2;
    message.history = config.history;
    message.epoch = config.epoch;
    message.term = config.term;
    message.position = message.last = lsn;
    h_.shard().WithReplica([&](Replica& replica, absl::Duration now) {
      replica.OnMessage(kLearner, message, now);
    });
  }

  ShardHarness h_{SyncKind::kBsp};
  std::vector<Key> keys_ = KeysOf(2, 5);
};

TEST_F(RestartTest, RowsSessionsAndOpenRoundsGoOn) {
  h_.Join(0, 100);
  h_.Join(1, 101);
  std::vector<float> ones(15, 1);
  h_.Push(Step(100, 0, 1), keys_, ones);
  h_.Push(Step(101, 0, 1), keys_, ones);
  h_.Push(Step(100, 1, 2), {keys_[0]}, {4, 4, 4});  // round 1 is open
  Lsn lsn = h_.shard().Report().lsn;
  Restart();
  EXPECT_GT(h_.shard().Report().lsn, lsn);  // a takeover's first record
  EXPECT_THAT(h_.Row(keys_[3]), Each(-1));
  // A retry from before the restart is answered, not applied again.
  auto again = h_.Push(Step(100, 1, 2), {keys_[0]}, {4, 4, 4});
  EXPECT_EQ(again->outcome(), Outcome::kAccumulated);
  // The open round has kept the contribution that it held.
  h_.Push(Step(101, 1, 2), {keys_[0]}, {2, 2, 2});
  EXPECT_THAT(h_.Row(keys_[0]), Each(-4));
}

// A sweep takes its time: the rows that it stores last are newer than the state
// that it began with, some by a whole round.
TEST_F(RestartTest, Rule4_3_AReplayChangesWhatIsOlderThanItsRecord) {
  h_.Join(0, 100);
  h_.Join(1, 101);
  SeqNo seq = 0;
  const auto round = [&] {
    const WorkerClock clock = seq++;
    h_.Push(Step(100, clock, seq), keys_, std::vector<float>(15, 1));
    h_.Push(Step(101, clock, seq), keys_, std::vector<float>(15, 3));
  };
  round();
  EXPECT_EQ(h_.FlushSome().rows.size(), 2u);  // of five, as of round 0
  round();
  while (h_.FlushSome().state.empty()) {
  }
  EXPECT_EQ(h_.stored_rows().size(), 5u);
  round();
  const uint64_t before = h_.shard().table(kTable)->Checksum();
  h_.Kill();
  EXPECT_EQ(h_.shard().table(kTable)->Checksum(), before);
  for (const Key key : keys_) EXPECT_THAT(h_.Row(key), Each(-6));
}

TEST_F(RestartTest, Rule3_11_TablesAndMembersAreInTheLog) {
  h_.Join(0, 100);
  h_.Join(1, 101);
  h_.Push(Step(100, 0, 1), {keys_[0]}, {4, 4, 4});
  h_.Kill();  // nothing was stored
  h_.Push(Step(101, 0, 1), {keys_[0]}, {2, 2, 2});
  EXPECT_THAT(h_.Row(keys_[0]), Each(-3));
}

TEST_F(RestartTest, Rule4_4_TheLogIsCutBehindWhatTheStoreHas) {
  h_.Apply();
  Flush();
  const Lsn before = h_.port().released();
  EXPECT_EQ(before, h_.shard().Report().lsn);
  h_.Push(h_.Header(), keys_, std::vector<float>(15, 1));
  EXPECT_TRUE(h_.FlushSome().state.empty());
  EXPECT_EQ(h_.port().released(), before);  // three rows are dirty
  Flush();
  EXPECT_EQ(h_.port().released(), h_.shard().Report().lsn);
}

TEST_F(RestartTest, Rule4_4_WhoLacksMoreThanThereIsGetsACopy) {
  AddLearner();
  const Lsn has = h_.shard().Report().lsn;
  Acknowledge(has);
  const std::vector<Key> keys = KeysOf(2, 50'000);
  const std::vector<float> ones(keys.size() * 3, 1);  // pushes of a megabyte
  const auto push = [&](int times) {
    for (int i = 0; i < times; ++i) h_.Push(h_.Header(), keys, ones);
    Flush();
  };
  push(5);
  EXPECT_EQ(h_.port().released(), has);  // it may catch up
  push(10);
  EXPECT_EQ(h_.port().released(), h_.shard().Report().lsn);
}

// A shard that nobody pushes to any more has no other sweep.
TEST_F(RestartTest, Rule4_4_TheLogIsCutWhenWhoLaggedHasCaughtUp) {
  AddLearner();
  const Lsn has = h_.shard().Report().lsn;
  Acknowledge(has);
  h_.Push(h_.Header(), keys_, std::vector<float>(15, 1));
  Flush();
  EXPECT_EQ(h_.port().released(), has);
  Acknowledge(h_.shard().Report().lsn);
  EXPECT_EQ(h_.port().released(), h_.shard().Report().lsn);
}

TEST_F(RestartTest, AShardThatStoodStillStillDoes) {
  h_.Join(0, 100);
  h_.Join(1, 101);
  h_.Push(Step(101, 0, 1), {keys_[0]}, {4, 4, 4});
  h_.Leave(1, kUndecidedRound);
  h_.Join(2, 102, kUndecidedRound);
  h_.Push(Step(100, 0, 1), {keys_[0]}, {2, 2, 2});
  Restart();
  EXPECT_THAT(h_.Row(keys_[0]), Each(0));
  h_.Leave(1, /*first_without=*/1);
  EXPECT_THAT(h_.Row(keys_[0]), Each(0));  // the newcomer is undecided
  h_.Join(2, 102, /*first=*/1);
  EXPECT_THAT(h_.Row(keys_[0]), Each(-3));  // the dead's step 0 counts
  h_.Push(Step(100, 1, 2), {keys_[0]}, {2, 2, 2});
  EXPECT_THAT(h_.Row(keys_[0]), Each(-3));  // round 1 waits for the newcomer
}

TEST_F(RestartTest, AJobWhoseWorkersHaveYetToJoinStillStandsStill) {
  h_.view().jobs[0].gathering = true;
  h_.Join(0, 100);
  h_.Push(Step(100, 0, 1), {keys_[0]}, {4, 4, 4});
  Restart();
  EXPECT_THAT(h_.Row(keys_[0]), Each(0));
  h_.view().jobs[0].gathering = false;
  h_.Join(1, 101);
  h_.Push(Step(101, 0, 1), {keys_[0]}, {2, 2, 2});
  EXPECT_THAT(h_.Row(keys_[0]), Each(-3));
}

// Only open rounds are kept: not the steps of jobs without rounds, and not
// those that came after their round had closed.
TEST_F(RestartTest, StepsThatAreOverLeaveNothingInTheState) {
  auto contributions = [this] {
    v1::ShardState state;
    EXPECT_TRUE(state.ParseFromString(Flush().state));
    return state.jobs(0).contributions_size();
  };
  h_.Join(0, 100);
  h_.Join(1, 101);
  for (WorkerClock clock = 0; clock < 20; ++clock) {
    h_.Push(Step(100, clock, clock + 1), {keys_[0]}, {1, 1, 1});
    h_.Push(Step(101, clock, 2 * clock + 1), {keys_[0]}, {1, 1, 1});
    h_.Push(Step(101, clock, 2 * clock + 2), {}, {});  // late
  }
  EXPECT_EQ(contributions(), 0);
  h_.Push(Step(100, 20, 21), {keys_[0]}, {1, 1, 1});
  EXPECT_EQ(contributions(), 2);  // the part and its end

  ShardHarness async;
  async.Join(0, 100);
  for (WorkerClock clock = 0; clock < 20; ++clock) {
    async.Push(Step(100, clock, clock + 1), {keys_[0]}, {1, 1, 1});
  }
  ShardFlush flush;
  async.shard().Collect(100, [&flush](ShardFlush f) { flush = std::move(f); });
  v1::ShardState state;
  ASSERT_TRUE(state.ParseFromString(flush.state));
  EXPECT_EQ(state.jobs(0).contributions_size(), 0);
}

TEST_F(RestartTest, NothingIsDirtyWhenNothingHappened) {
  h_.Apply();
  Flush();
  EXPECT_EQ(h_.shard().DirtyRows(), 0u);
  h_.Push(h_.Header(), {keys_[0]}, {1, 1, 1});
  EXPECT_GT(h_.shard().DirtyRows(), 0u);
}

TEST_F(RestartTest, Rule4_2_RowsOfAFailedFlushAreDirtyAgain) {
  h_.Apply();
  h_.Push(h_.Header(), {keys_[0], keys_[1]}, {1, 1, 1, 2, 2, 2});
  ShardFlush flush;
  h_.shard().Collect(100, [&flush](ShardFlush f) { flush = std::move(f); });
  ASSERT_EQ(flush.rows.size(), 2u);
  EXPECT_GE(h_.shard().DirtyRows(), 2u);  // collected is not stored
  h_.shard().Flushed(flush, absl::UnavailableError("disk"));
  EXPECT_EQ(Flush().rows.size(), 2u);
  EXPECT_EQ(h_.shard().DirtyRows(), 0u);
}

TEST_F(RestartTest, LogToReplayIsWhatCameBehindTheStoredState) {
  h_.Apply();
  Flush();
  EXPECT_EQ(h_.shard().UnstoredLogBytes(), 0u);
  h_.Push(h_.Header(), {keys_[0]}, {1, 1, 1});
  const uint64_t push = h_.shard().UnstoredLogBytes();
  EXPECT_GT(push, sizeof(RecordHeader));
  ShardFlush flush;
  h_.shard().Collect(100, [&flush](ShardFlush f) { flush = std::move(f); });
  h_.Push(h_.Header(), {keys_[0]}, {1, 1, 1});
  h_.Push(h_.Header(), {keys_[0]}, {1, 1, 1});
  EXPECT_EQ(h_.shard().UnstoredLogBytes(), 3 * push);
  h_.shard().Flushed(flush, absl::UnavailableError("disk"));
  EXPECT_EQ(h_.shard().UnstoredLogBytes(), 3 * push);
  h_.shard().Collect(100, [&flush](ShardFlush f) { flush = std::move(f); });
  h_.Push(h_.Header(), {keys_[0]}, {1, 1, 1});
  h_.shard().Flushed(flush, absl::OkStatus());
  EXPECT_EQ(h_.shard().UnstoredLogBytes(), push);
}

TEST_F(RestartTest, OneFlushCopiesNoMoreThanItsShare) {
  h_.Apply();
  const size_t record = 32 + 3 * 4;
  std::vector<Key> keys = KeysOf(2, kFlushShardBytesMax / record + 1000);
  h_.Push(h_.Header(), keys, std::vector<float>(keys.size() * 3, 1));
  ShardFlush flush;
  h_.shard().Collect(keys.size(),
                     [&flush](ShardFlush f) { flush = std::move(f); });
  EXPECT_LT(flush.rows.size(), keys.size());
  EXPECT_LE(flush.arena.size(), kFlushShardBytesMax + record);
  h_.shard().Flushed(flush, absl::OkStatus());
  EXPECT_EQ(flush.rows.size() + Flush().rows.size(), keys.size());
}

// ---- Records that are not applied -------------------------------------------

// This server leads, and has a push that its backup does not acknowledge.
class TailTest : public ::testing::Test {
 protected:
  static constexpr ReplicaId kOther = {2, 92};

  TailTest() {
    h_.SetTable([](v1::TableSpec& spec) {
      spec.set_durability(v1::DURABILITY_REPLICATED);
    });
    h_.Apply();
    Configure([](ShardConfig& config) {
      config.in_sync = {kSelf, kOther};
      ++config.epoch;
    });
    push_ = h_.Push(h_.Header(), {key_}, {1, 1, 1});
    EXPECT_FALSE(push_->done());
  }
  void Configure(const std::function<void(ShardConfig&)>& change) {
    change(h_.view().shards[2].config);
    h_.Apply();
  }
  // Another server takes over, without this one.
  void LeaveTo(const ReplicaId& other) {
    Configure([&](ShardConfig& config) {
      config.in_sync = {other};
      config.primary = other.server;
      config.term = ++config.epoch;
    });
  }
  // What is stored of the records behind the state.
  std::vector<std::string> Store() {
    v1::ShardState state;
    EXPECT_TRUE(state.ParseFromString(h_.Flush().state));
    EXPECT_EQ(h_.shard().DirtyRows(), 0u);
    return std::vector<std::string>(state.tail().begin(), state.tail().end());
  }
  const std::vector<Record>& log() { return h_.port().log(); }

  ShardHarness h_;
  const Key key_ = KeysOf(2, 1)[0];
  std::unique_ptr<ShardHarness::Sent> push_;
};

TEST_F(TailTest, Rule4_4_WhatNobodyCommitsHereDoesNotKeepTheLog) {
  EXPECT_THAT(Store(), IsEmpty());
  const Record push = log().back();
  LeaveTo(kOther);
  EXPECT_TRUE(push_->done());
  const std::vector<std::string> tail = Store();
  ASSERT_EQ(tail.size(), 1u);
  EXPECT_EQ(tail[0].size(), push.bytes());
  EXPECT_EQ(log().back().kind(), RecordKind::kRestart);
  EXPECT_EQ(log().back().lsn(), push.lsn() - 1);

  // Named again it has what it had.
  Configure([](ShardConfig& config) {
    config.learners = {kSelf};
    ++config.epoch;
  });
  EXPECT_EQ(log().back().header.crc32c, push.header.crc32c);
}

// The log has it without its rows.
TEST_F(TailTest, Rule3_4_AnOrderlyStopStoresWhatOnlyMemoryHas) {
  EXPECT_THAT(Store(), IsEmpty());
  ASSERT_GT(log().back().header.unlogged, 0u);
  h_.shard().Post([this] { h_.shard().StopServing(); });
  const std::vector<std::string> tail = Store();
  ASSERT_EQ(tail.size(), 1u);
  EXPECT_EQ(tail[0].size(), sizeof(RecordHeader) + log().back().header.length);
  EXPECT_EQ(log().back().kind(), RecordKind::kPush) << "the log is not left";
}

TEST_F(TailTest, Rule4_4_TheLogKeepsItUntilTheStoreHasIt) {
  LeaveTo(kOther);
  ShardFlush flush;
  h_.shard().Collect(100, [&flush](ShardFlush f) { flush = std::move(f); });
  ASSERT_FALSE(flush.state.empty());
  const size_t records = log().size();
  h_.shard().Flushed(flush, absl::UnavailableError("disk"));
  EXPECT_EQ(log().size(), records);
  EXPECT_GT(h_.shard().DirtyRows(), 0u);
  EXPECT_EQ(Store().size(), 1u);
  EXPECT_EQ(log().size(), records + 1);
}

absl::StatusCode CodeOfRestoring(const v1::ShardState& state) {
  ShardHarness fresh;
  return fresh.shard()
      .Restore({.state = &state,
                .tables = {},
                .promise = {},
                .log = {},
                .replay = {}})
      .code();
}

v1::ShardState EmptyState() {
  v1::ShardState state;
  state.set_format(2);
  state.set_shard(2);
  return state;
}

TEST_F(RestartTest, StateOfAnotherShardIsRefused) {
  v1::ShardState state = EmptyState();
  EXPECT_EQ(CodeOfRestoring(state), absl::StatusCode::kOk);
  state.set_shard(3);
  EXPECT_EQ(CodeOfRestoring(state), absl::StatusCode::kDataLoss);
}

TEST_F(RestartTest, StateOfAnotherFormatIsRefused) {
  v1::ShardState state = EmptyState();
  state.set_format(1);
  EXPECT_EQ(CodeOfRestoring(state), absl::StatusCode::kDataLoss);
}

TEST_F(RestartTest, JobWithAnUnknownKindOfSyncIsRefused) {
  v1::ShardState state = EmptyState();
  state.add_jobs()->mutable_sync()->set_kind(static_cast<v1::Sync::Kind>(99));
  EXPECT_EQ(CodeOfRestoring(state), absl::StatusCode::kInvalidArgument);
}

}  // namespace
}  // namespace paramo
