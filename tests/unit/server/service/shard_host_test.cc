#include "server/service/shard_host.h"

#include <gtest/gtest.h>

#include <future>

#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/shard_state.pb.h"
#include "tests/kit/failing_file.h"
#include "tests/kit/wait.h"
#include "tests/unit/server/store/store_test_util.h"

namespace paramo {
namespace {

class ShardHostTest : public ::testing::Test {
 protected:
  static std::shared_ptr<const ClusterView> View(size_t shards) {
    auto view = std::make_shared<ClusterView>();
    ShardView shard;
    shard.config.epoch = shard.config.term = 1;
    shard.config.history = 7;
    shard.config.primary = 1;
    shard.config.in_sync = {kSelf};
    shard.address = "here:1";
    view->shards.assign(shards, shard);
    view->state = std::make_shared<v1::ClusterState>();
    return view;
  }
  // One shard, of which this server has no replica.
  static std::shared_ptr<const ClusterView> ViewOfOthers() {
    auto view = std::make_shared<ClusterView>(*View(1));
    view->shards[0].config.primary = 2;
    view->shards[0].config.in_sync = {{2, 92}};
    return view;
  }
  static constexpr ReplicaId kSelf = {1, 91};

  // One shard: two records that nobody has applied, stored with the state.
  static std::vector<StoredShard> StoredRecords() {
    auto state = std::make_shared<v1::ShardState>();
    state->set_format(2);
    RecordHeader header;
    header.kind = static_cast<uint16_t>(RecordKind::kNoOp);
    header.history = 7;
    for (const Lsn lsn : {1, 2}) {
      header.lsn = lsn;
      header.previous_crc = std::exchange(header.crc32c, 0);
      SealRecord(header, {});
      state->add_tail()->assign(reinterpret_cast<const char*>(&header),
                                sizeof(header));
    }
    std::vector<StoredShard> stored(1);
    stored[0].state = std::move(state);
    return stored;
  }

  // Part of a checkpoint comes; by the time it is taken, or refused, all
  // promises made before are saved.
  absl::Status Take(const v1::CheckpointPart& part) {
    std::promise<absl::Status> taken;
    io_.TakeCheckpoint(part.SerializeAsString(),
                       [&](const absl::Status& how) { taken.set_value(how); });
    return taken.get_future().get();
  }

  std::unique_ptr<Log> OpenLog(const std::string& name = "/log") {
    LogOptions options;
    options.path = dir_.path() + name;
    options.cluster_id = 1;
    options.server_id = 1;
    options.incarnation = 91;
    return *Log::Open(options);
  }

  TempDir dir_;
  std::unique_ptr<RowStore> rows_ = *RowStore::Open(dir_.path(), {});
  std::unique_ptr<MetaStore> meta_ = *MetaStore::Open(dir_.path());
  FakeClock clock_;
  MetricsRegistry metrics_;
  ShardCounters counters_{metrics_};
  ServerLog log_{OpenLog(), 1, [](const absl::Status&) {}};
  PeerLinks links_{1, [](const ReplicaId&, const Rope&) {}};
  ReplicaIo io_{*meta_, *rows_, log_, links_, [](const absl::Status&) {}, {}};
  ReportBoard reports_{[] {}};
  Budget held_{kHeldBytesDefault};
  RoundMemory round_memory_{held_, nullptr};
  ShardHost host_{*rows_, {}, *meta_, clock_, counters_, [] {}};
};

// Shards look their configuration up by their number.
TEST_F(ShardHostTest, RefusesAStateWithAnotherNumberOfShards) {
  host_.SetWorld(log_, {&log_.log(), &links_, &io_, &reports_}, round_memory_);
  ASSERT_TRUE(host_.Apply(View(2), kSelf).ok());
  for (size_t shards : {1, 4}) {
    EXPECT_EQ(host_.Apply(View(shards), kSelf).code(),
              absl::StatusCode::kFailedPrecondition)
        << shards;
  }
  EXPECT_TRUE(host_.Apply(View(2), kSelf).ok());
  EXPECT_EQ(host_.shards().size(), 2u);
  host_.StopServing();
  io_.Stop();
  EXPECT_TRUE(log_.Stop().ok());
}

// The coordinator would refuse the restarted server as an older copy.
TEST_F(ShardHostTest, AStateWhoseSyncIsUnconfirmedIsNeverReported) {
  const auto make_view = [](uint64_t version) {
    auto state = std::make_shared<v1::ClusterState>();
    state->set_version(version);
    auto view = std::make_shared<ClusterView>(*View(1));
    view->version = version;
    view->state = state;
    return view;
  };
  StoredView stored(*meta_);
  ASSERT_TRUE(stored.Store(make_view(4)).ok());
  ASSERT_TRUE(FailWritesTo(dir_.path() + "/marks/meta", WriteFailure::kBroken));
  EXPECT_FALSE(stored.Store(make_view(5)).ok());
  stored.RetryStore();
  EXPECT_EQ(stored.version(), 4u);
}

TEST_F(ShardHostTest, TicksOnlyTheShardsThatThisServerHolds) {
  host_.SetWorld(log_, {&log_.log(), &links_, &io_, &reports_}, round_memory_);
  auto view = std::make_shared<ClusterView>(*View(2));
  view->shards[1] = ViewOfOthers()->shards[0];
  ASSERT_TRUE(host_.Apply(view, kSelf).ok());
  Shard* held = host_.shards()[0];
  EXPECT_EQ(host_.used_shards(), std::vector{held});
  // Promises are saved in order, so the other shard then has no work left.
  Take({}).IgnoreError();
  const Strand& other = host_.shards()[1]->strand();
  ASSERT_TRUE(WaitUntil([&] { return !other.busy(); }));
  const uint64_t tasks_of_other = other.tasks_run();
  for (int tick = 0; tick < 3; ++tick) {
    const uint64_t tasks = held->strand().tasks_run();
    ASSERT_TRUE(WaitUntil([&] { return held->strand().tasks_run() > tasks; }));
  }
  EXPECT_EQ(other.tasks_run(), tasks_of_other);
  host_.StopServing();
  io_.Stop();
  EXPECT_TRUE(log_.Stop().ok());
}

class DeafListener final : public LogListener {
  void OnLogged(absl::Span<const LogProgress>, Durability) override {}
  void OnLogFailed(const absl::Status&) override {}
};

// What an orderly stop leaves of a push that only memory had in full.
TEST_F(ShardHostTest, RowsThatTheLogLacksAreStoredWithAState) {
  const std::string payload = "headrows";
  const Piece piece = {reinterpret_cast<const uint8_t*>(payload.data()),
                       payload.size()};
  RecordHeader header;
  header.kind = static_cast<uint16_t>(RecordKind::kPush);
  header.lsn = 1;
  header.history = 7;
  header.unlogged = 4;
  SealRecord(header, {&piece, 1});
  DeafListener listener;
  std::unique_ptr<Log> before = OpenLog("/other");
  before->Start(listener);
  ASSERT_TRUE(before->Append(header, {&piece, 1}, Durability::kWritten).ok());
  ASSERT_TRUE(before->Stop().ok());
  before.reset();

  ServerLog log(OpenLog("/other"), 1, [](const absl::Status&) {});
  auto state = std::make_shared<v1::ShardState>();
  state->set_format(2);
  std::vector<StoredShard> stored(1);
  stored[0].state = state;
  ShardHost host(*rows_, std::move(stored), *meta_, clock_, counters_, [] {});
  EXPECT_FALSE(host.startup().IsLoggedInFull(log.recovery()));
  state->add_tail(
      std::string(reinterpret_cast<const char*>(&header), sizeof(header)) +
      payload);
  EXPECT_TRUE(host.startup().IsLoggedInFull(log.recovery()));

  host.SetWorld(log, {&log.log(), &links_, &io_, &reports_}, round_memory_);
  ASSERT_TRUE(host.Apply(ViewOfOthers(), kSelf).ok());
  host.ForEachShard([](Shard& shard) {
    ASSERT_EQ(shard.Report().last.lsn, 1u);
    EXPECT_TRUE(shard.replica().unapplied(1).whole());
  });
  io_.Stop();
  EXPECT_TRUE(log.Stop().ok());
}

// Its log was relieved of them.
TEST_F(ShardHostTest, LoadsTheRecordsThatAreStoredWithAState) {
  ShardHost host(*rows_, StoredRecords(), *meta_, clock_, counters_, [] {});
  host.SetWorld(log_, {&log_.log(), &links_, &io_, &reports_}, round_memory_);
  ASSERT_TRUE(host.Apply(ViewOfOthers(), kSelf).ok());
  host.ForEachShard(
      [](Shard& shard) { EXPECT_EQ(shard.Report().last.lsn, 2u); });
  io_.Stop();
  EXPECT_TRUE(log_.Stop().ok());
}

// Nobody may ever send the rest: its primary may have lost the connection.
TEST_F(ShardHostTest, WhoIsDroppedInTheMiddleOfACopyGivesItUp) {
  ShardHost host(*rows_, StoredRecords(), *meta_, clock_, counters_, [] {});
  host.SetWorld(log_, {&log_.log(), &links_, &io_, &reports_}, round_memory_);
  auto view = std::make_shared<ClusterView>(*ViewOfOthers());
  view->shards[0].config.learners = {kSelf};
  ASSERT_TRUE(host.Apply(view, kSelf).ok());
  v1::ShardState state;
  state.set_format(2);
  state.set_history(7);
  state.set_epoch(1);
  v1::CheckpointPart part;
  part.set_state(state.SerializeAsString());
  const absl::Status begun = Take(part);
  ASSERT_TRUE(begun.ok()) << begun;
  host.ForEachShard([](Shard& shard) { EXPECT_EQ(shard.DirtyRows(), 0u); });

  view = std::make_shared<ClusterView>(*ViewOfOthers());
  view->shards[0].config.epoch = 2;  // of the same term
  ASSERT_TRUE(host.Apply(view, kSelf).ok());
  part.set_shard(1);  // there is none
  EXPECT_FALSE(Take(part).ok());
  host.ForEachShard([](Shard& shard) {
    EXPECT_EQ(shard.replica().role(), Role::kNone);
    EXPECT_GT(shard.DirtyRows(), 0u) << "nothing is stored any more";
  });
  io_.Stop();
  EXPECT_TRUE(log_.Stop().ok());
}

}  // namespace
}  // namespace paramo
