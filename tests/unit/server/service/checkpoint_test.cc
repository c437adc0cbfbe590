// Checkpoints between two shards with real stores, and over a real link.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <deque>
#include <optional>

#include "common/base/check.h"
#include "common/transport/server/data_server.h"
#include "common/wire/reply.h"
#include "server/service/peers/checkpoint_sender.h"
#include "server/service/peers/checkpoint_taker.h"
#include "server/service/run_on.h"
#include "tests/unit/server/shard/shard_harness.h"
#include "tests/unit/server/store/store_test_util.h"

namespace paramo {
namespace {

constexpr ReplicaId kOther = {2, 92};

// Passes values from other threads to the test.
template <typename T>
class Inbox {
 public:
  void Put(T value) {
    MutexLock lock(mu_);
    values_.push_back(std::move(value));
  }
  size_t size() {
    MutexLock lock(mu_);
    return values_.size();
  }
  T Take() {
    PARAMO_CHECK(WaitUntil([this] { return size() > 0; }));
    MutexLock lock(mu_);
    T value = std::move(values_.front());
    values_.pop_front();
    return value;
  }

 private:
  Mutex mu_;
  std::deque<T> values_ ABSL_GUARDED_BY(mu_);
};

// A primary with a real store, which keeps two rows in memory.
struct StoredReplica {
  explicit StoredReplica(size_t rows, int pushes) {
    h.SetTable([](v1::TableSpec& spec) {
      spec.set_memory_budget(2 * RowLayout(kDim, 0).stride() * kShardCount);
    });
    h.Apply();
    for (int i = 0; i < pushes; ++i) {
      h.Push(h.Header(), KeysOf(2, rows), std::vector<float>(rows * kDim, 1));
    }
    Flush();
  }
  void Flush() {
    while (!h.FlushSome(1000).empty()) {
    }
  }
  ShardConfig& config() { return h.view().shards[2].config; }
  uint64_t Checksum() { return h.shard().table(kTable)->Checksum(); }

  TempDir dir;
  std::unique_ptr<RowStore> store = *RowStore::Open(dir.path(), {});
  ShardHarness h{SyncKind::kAsync, store.get()};
};

// The test's thread is the taker's caller. The learner has 30 older rows, and
// the primary has 20.
class CheckpointTakerTest : public ::testing::Test {
 protected:
  CheckpointTakerTest() {
    Follow(kOther);
    primary_.config().epoch = primary_.config().term = learner_.config().term;
    primary_.h.Apply();
    primary_.Flush();
  }

  void Follow(const ReplicaId& primary) {
    learner_.config().in_sync = {primary};
    learner_.config().learners = {kSelf};
    learner_.config().primary = primary.server;
    learner_.h.NextTerm();
    Configure();
  }
  void Configure() {
    learner_.h.Apply();
    taker_.OnConfigured(learner_.h.shard());
  }

  v1::CheckpointPart Part(uint32_t index, const std::string& rows = "",
                          bool last = false) {
    v1::CheckpointPart part;
    part.set_shard(2);
    part.set_id(id_);
    part.set_index(index);
    part.set_table(kTable);
    part.set_rows(rows);
    part.set_last(last);
    if (index == 0) {
      primary_.h.shard().checkpoints().Queue();
      part.set_state(primary_.h.shard().checkpoints().Begin().state);
      primary_.h.shard().checkpoints().End();
    }
    return part;
  }
  // In descending order of key.
  std::string PrimaryRows() {
    std::string rows;
    for (const auto& [key, record] : primary_.h.stored_rows()) {
      rows.insert(0, record);
    }
    return rows;
  }

  using Result = std::shared_ptr<std::optional<absl::Status>>;
  Result Start(const v1::CheckpointPart& part) {
    auto result = std::make_shared<std::optional<absl::Status>>();
    taker_.Take(learner_.h.shard(), part,
                [result](const absl::Status& status) { *result = status; });
    return result;
  }
  absl::Status Finish(const Result& result) {
    while (!result->has_value()) posted_.Take()();
    return **result;
  }
  absl::Status Take(const v1::CheckpointPart& part) {
    return Finish(Start(part));
  }
  void TakeHalf() {
    ASSERT_EQ(Take(Part(0)), absl::OkStatus());
    ASSERT_EQ(Take(Part(1, PrimaryRows())), absl::OkStatus());
  }

  // Only a shard that is installing confirms a checkpoint.
  bool IsInstalling() {
    v1::ShardState state;
    EXPECT_TRUE(state.ParseFromString(Part(0).state()));
    state.set_epoch(learner_.config().epoch);
    state.set_lsn(1'000'000);
    Shard& shard = learner_.h.shard();
    const bool confirmed = shard.checkpoints().ConfirmInstall(state).ok();
    shard.WithReplica(
        [](Replica& replica, absl::Duration) { replica.CancelCheckpoint(); });
    return confirmed;
  }
  void ExpectUnchanged() {
    EXPECT_FALSE(taker_.busy());
    EXPECT_FALSE(IsInstalling());
    EXPECT_EQ(learner_.h.port().wipes(), 0);
    EXPECT_EQ(learner_.h.stored_rows(), rows_before_);
    EXPECT_EQ(learner_.h.shard().Report().rows, 30U);
  }
  void ExpectCopied() {
    EXPECT_FALSE(taker_.busy());
    EXPECT_EQ(learner_.h.stored_rows(), primary_.h.stored_rows());
    EXPECT_EQ(learner_.Checksum(), primary_.Checksum());
    EXPECT_EQ(learner_.h.shard().Report().rows, 20U);
    EXPECT_LE(learner_.h.shard().Report().resident_rows, 2U);
  }

  StoredReplica primary_{/*rows=*/20, /*pushes=*/10};
  StoredReplica learner_{/*rows=*/30, /*pushes=*/1};
  const std::map<Key, std::string> rows_before_ = learner_.h.stored_rows();
  uint64_t id_ = 1;
  Inbox<std::function<void()>> posted_;
  std::atomic<bool> disk_full_{false};
  std::atomic<int> refusals_{0};  // of room on the disk
  // With so small a buffer, every part becomes a file.
  CheckpointTaker taker_{
      {.rows = learner_.store.get(),
       .buffer_bytes = 4,
       .post = [this](auto job) { posted_.Put(std::move(job)); },
       .check_disk =
           [this] {
             return disk_full_ ? absl::ResourceExhaustedError("full")
                               : absl::OkStatus();
           },
       .before_install = absl::OkStatus,
       .may_copy = [this](uint64_t) { return --refusals_ < 0; }}};
};

TEST_F(CheckpointTakerTest, KeepsTheNewestOfUnsortedAndRepeatedRows) {
  const std::string older = PrimaryRows();
  ASSERT_EQ(Take(Part(0)), absl::OkStatus());
  primary_.h.Push(primary_.h.Header(), KeysOf(2, 5), std::vector<float>(15, 1));
  primary_.Flush();
  ASSERT_EQ(Take(Part(1, older)), absl::OkStatus());
  EXPECT_EQ(learner_.h.stored_rows(), rows_before_);
  ASSERT_EQ(Take(Part(2, older + PrimaryRows(), true)), absl::OkStatus());
  ExpectCopied();
}

TEST_F(CheckpointTakerTest, ASecondCheckpointReplacesOneThatIsBeingWritten) {
  ASSERT_EQ(Take(Part(0)), absl::OkStatus());
  const Result first = Start(Part(1, rows_before_.rbegin()->second, true));
  ++id_;
  ASSERT_EQ(Take(Part(0)), absl::OkStatus());
  EXPECT_TRUE(absl::IsAborted(Finish(first)));
  EXPECT_TRUE(IsInstalling());
  ASSERT_EQ(Take(Part(1, PrimaryRows(), true)), absl::OkStatus());
  ExpectCopied();
}

TEST_F(CheckpointTakerTest, ANewTermEndsACheckpointThatIsBeingWritten) {
  ASSERT_EQ(Take(Part(0)), absl::OkStatus());
  const Result last = Start(Part(1, PrimaryRows(), true));
  Follow({3, 93});
  EXPECT_TRUE(absl::IsAborted(Finish(last)));
  ExpectUnchanged();
}

TEST_F(CheckpointTakerTest, ANewEpochOfTheSameTermDoesNotEndIt) {
  TakeHalf();
  ++learner_.config().epoch;
  Configure();
  ASSERT_EQ(Take(Part(2, "", true)), absl::OkStatus());
  ExpectCopied();
}

TEST_F(CheckpointTakerTest, APromotedLearnerGoesOnFromItsOwnRows) {
  TakeHalf();
  ShardConfig& config = learner_.config();
  config.in_sync = {kSelf};
  config.learners.clear();
  config.primary = kSelf.server;
  config.base = kSelf;
  ++config.history;
  learner_.h.NextTerm();
  Configure();
  ExpectUnchanged();
  EXPECT_THAT(learner_.h.Pull(learner_.h.Header(), KeysOf(2, 30))->rows_out,
              ::testing::Each(-1));
}

TEST_F(CheckpointTakerTest, AWipeDuringTheLastWriteWins) {
  ASSERT_EQ(Take(Part(0)), absl::OkStatus());
  const Result last = Start(Part(1, PrimaryRows(), true));
  ++learner_.config().history;
  learner_.h.NextTerm();
  learner_.h.Apply();
  ASSERT_EQ(learner_.h.port().wipes(), 1);
  EXPECT_FALSE(Finish(last).ok());
  EXPECT_EQ(learner_.h.shard().Report().rows, 0U);
  EXPECT_EQ(learner_.h.stored_rows(), rows_before_);  // the port deletes none
}

TEST_F(CheckpointTakerTest, ASilentSenderIsGivenUp) {
  TakeHalf();
  for (int i = 0; i < 30; ++i) taker_.Tick();
  EXPECT_TRUE(IsInstalling());
  for (int i = 0; i < 40; ++i) taker_.Tick();
  ExpectUnchanged();
  EXPECT_TRUE(absl::IsAborted(Take(Part(2, "", true))));
}

TEST_F(CheckpointTakerTest, RecordsApplyAfterTheSenderTurnsToTheLog) {
  TakeHalf();
  Shard& shard = learner_.h.shard();
  Record record = learner_.h.port().log().back();  // the push again
  PeerMessage message;
  message.shard = 2;
  message.history = record.header.history;
  message.epoch = message.term = record.header.epoch = learner_.config().term;
  message.position = record.header.lsn++;
  message.position_crc = record.header.previous_crc =
      std::exchange(record.header.crc32c, 0);
  SealRecord(record.header, record.payload.pieces());
  message.committed = record.lsn();
  message.records.push_back({record});
  RunOn(shard, [&] {
    shard.WithReplica([&](Replica& replica, absl::Duration now) {
      EXPECT_EQ(replica.OnMessage(kOther, message, now), PeerVerdict::kTaken);
    });
  });
  EXPECT_LT(shard.Report().lsn, record.lsn());
  taker_.Tick();
  taker_.Tick();
  EXPECT_EQ(shard.Report().lsn, record.lsn());
  EXPECT_GT(shard.DirtyRows(), 0U);
}

TEST_F(CheckpointTakerTest, AFullDiskEndsIt) {
  TakeHalf();
  disk_full_ = true;
  EXPECT_TRUE(absl::IsResourceExhausted(Take(Part(2, "", true))));
  ExpectUnchanged();
}

TEST_F(CheckpointTakerTest, APartWaitsForRoomOnTheDisk) {
  refusals_ = 2;
  TakeHalf();
  EXPECT_LT(refusals_, 0);
  EXPECT_EQ(Take(Part(2, "", true)), absl::OkStatus());
  ExpectCopied();
}

TEST_F(CheckpointTakerTest, OneThatIsNotNewerDeletesNoStoredRow) {
  v1::CheckpointPart first = Part(0);
  v1::ShardState addition;
  addition.set_lsn(1);
  addition.AppendToString(first.mutable_state());
  ASSERT_EQ(Take(first), absl::OkStatus());
  EXPECT_TRUE(absl::IsFailedPrecondition(Take(Part(1, "", true))));
  ExpectUnchanged();
}

TEST_F(CheckpointTakerTest, AStateOfAnotherFormatIsRefusedAtOnce) {
  v1::CheckpointPart first = Part(0);
  v1::ShardState addition;
  addition.set_format(99);
  addition.AppendToString(first.mutable_state());
  EXPECT_THAT(Take(first).message(), ::testing::HasSubstr("format 99"));
  ExpectUnchanged();
}

// The primary sends to a listener that responds only when the test says so.
class CheckpointSenderTest : public CheckpointTakerTest {
 protected:
  CheckpointSenderTest() {
    DataServer::Options options;
    options.listen = {"127.0.0.1:0"};
    options.handler = [this](std::unique_ptr<IncomingCall> call) {
      if (!call->first()) return calls_.Put(std::move(call));
      const wire::Hello hello;
      call->Reply(wire::WriteReply(wire::PeekId(call->request()), 0,
                                   wire::Reason::kNone, 0, "", &hello));
    };
    listener_ = *DataServer::Start(std::move(options));
    links_.SetIdentity({77, 78, kSelf.server, kSelf.incarnation});
    links_.SetAddresses(
        {{kOther.server, absl::StrCat("127.0.0.1:", listener_->port())}});
  }
  ~CheckpointSenderTest() override {
    sender_.Stop();
    links_.Stop();
    while (calls_.size() > 0) Respond(*calls_.Take(), absl::CancelledError());
    listener_->Shutdown();
  }

  // An empty learner asks for records that the log no longer has.
  void AskForCopy(ShardHarness& h) {
    Shard& shard = h.shard();
    ShardConfig& config = h.view().shards[2].config;
    RunOn(shard, [&] {
      h.port().SetCheckpointSender(
          [this, &shard](const ReplicaId& to) { sender_.Send(shard, to); });
    });
    config.learners = {kOther};
    ++config.epoch;
    h.Apply();
    PeerMessage empty;
    empty.kind = PeerMessage::Kind::kAck;
    empty.flags = PeerMessage::kRewind;
    empty.shard = 2;
    empty.history = config.history;
    empty.epoch = config.epoch;
    empty.term = config.term;
    RunOn(shard, [] {});  // the promise is saved behind the view
    RunOn(shard, [&] {
      shard.WithReplica([&](Replica& replica, absl::Duration now) {
        replica.OnMessage(kOther, empty, now);
        replica.OnLogCut(kOther, now);
      });
    });
  }
  bool Awaits(ShardHarness& h) {
    bool awaits = false;
    RunOn(h.shard(),
          [&] { awaits = h.shard().replica().AwaitsCheckpoint(kOther); });
    return awaits;
  }

  static v1::CheckpointPart PartOf(IncomingCall& call) {
    v1::CheckpointPart part;
    EXPECT_TRUE(
        part.ParseFromString(ParsePeerRequest(call.request())->checkpoint));
    return part;
  }
  static void Respond(IncomingCall& call, const absl::Status& status) {
    call.Reply(wire::WriteReply(
        ParsePeerRequest(call.request())->id, static_cast<int>(status.code()),
        wire::Reason::kNone, 0, std::string(status.message()), nullptr));
  }
  void DeliverAll() {
    for (bool last = false; !last;) {
      const auto call = calls_.Take();
      last = PartOf(*call).last();
      const absl::Status taken = Take(PartOf(*call));
      Respond(*call, taken);
      ASSERT_EQ(taken, absl::OkStatus());
    }
    EXPECT_TRUE(WaitUntil([&] { return !Awaits(primary_.h); }));
  }

  Inbox<std::unique_ptr<IncomingCall>> calls_;
  std::unique_ptr<DataServer> listener_;
  PeerLinks links_{1, [](const ReplicaId&, const Rope&) {}};
  FakeClock clock_;
  RebuildLimiter limiter_{clock_};
  CheckpointSender sender_{links_, /*troubles=*/nullptr, &limiter_};
};

TEST_F(CheckpointSenderTest, SendsResidentAndEvictedRows) {
  AskForCopy(primary_.h);
  DeliverAll();
  sender_.Stop();
  ExpectCopied();
}

TEST_F(CheckpointSenderTest, ALimitedCopyIsKeptAliveUntilTheLimitIsRemoved) {
  AskForCopy(primary_.h);
  auto call = calls_.Take();
  v1::ClusterState state;
  state.set_rebuild_bytes_per_second(1);
  limiter_.Configure(state, kSelf.server);
  // Another shard's records use up the bandwidth of the next 11 days.
  while (limiter_.GrantRecords(kOther.server, 1'000'000, 1'000'000) == 0) {
    clock_.Advance(absl::Seconds(1));
  }
  for (int i = 0; i < 3; ++i) {
    Respond(*call, Take(PartOf(*call)));
    ASSERT_TRUE(WaitUntil([&] {
      clock_.Advance(absl::Seconds(5));
      return calls_.size() > 0;
    }));
    call = calls_.Take();
    EXPECT_EQ(PartOf(*call).rows(), "");
  }
  Respond(*call, Take(PartOf(*call)));
  limiter_.Configure({}, kSelf.server);
  DeliverAll();
  sender_.Stop();
  ExpectCopied();
}

TEST_F(CheckpointSenderTest, ReportsARefusal) {
  AskForCopy(primary_.h);
  const auto call = calls_.Take();
  EXPECT_TRUE(Awaits(primary_.h));
  Respond(*call, absl::UnavailableError("a flush is under way"));
  EXPECT_TRUE(WaitUntil([&] { return !Awaits(primary_.h); }));
  EXPECT_EQ(calls_.size(), 0U);
}

TEST_F(CheckpointSenderTest, ANewTermReplacesACopyThatHangs) {
  AskForCopy(primary_.h);
  const auto hanging = calls_.Take();
  primary_.h.NextTerm();
  AskForCopy(primary_.h);
  DeliverAll();
  Respond(*hanging, absl::OkStatus());
  sender_.Stop();
  ExpectCopied();
}

TEST_F(CheckpointSenderTest, StopDoesNotWaitForALearnerThatHangs) {
  AskForCopy(primary_.h);
  const auto hanging = calls_.Take();
  sender_.Stop();
  EXPECT_FALSE(Awaits(primary_.h));
  Respond(*hanging, absl::OkStatus());
}

// The copy that waits keeps no log, and starts from the state of its turn.
TEST_F(CheckpointSenderTest, AFifthCopyWaitsForItsTurn) {
  std::deque<ShardHarness> shards(5);
  std::vector<std::unique_ptr<IncomingCall>> hanging;
  for (ShardHarness& h : shards) {
    h.Apply();
    h.Restart();
    AskForCopy(h);
    if (hanging.size() < 4) hanging.push_back(calls_.Take());
  }
  ShardHarness& fifth = shards.back();
  fifth.Push(fifth.Header(), KeysOf(2, 1), {1, 1, 1});
  fifth.Flush();
  const Lsn lsn = fifth.shard().Report().lsn;
  EXPECT_EQ(fifth.port().released(), lsn);

  Respond(*hanging[0], absl::UnavailableError("no"));
  hanging[0] = calls_.Take();
  v1::ShardState state;
  EXPECT_TRUE(state.ParseFromString(PartOf(*hanging[0]).state()));
  EXPECT_EQ(state.lsn(), lsn);
  sender_.Stop();
  for (const auto& call : hanging) Respond(*call, absl::CancelledError());
}

}  // namespace
}  // namespace paramo
