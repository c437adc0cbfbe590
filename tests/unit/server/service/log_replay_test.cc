// A restart with commit hints, on a real log and real stores.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <functional>

#include "absl/types/span.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/shard_state.pb.h"
#include "server/service/shard_host.h"
#include "server/service/storage/commit_hints.h"
#include "tests/kit/wait.h"
#include "tests/unit/server/store/store_test_util.h"

namespace paramo {
namespace {

// Shard 0 of a server that has written no-op records and restarts.
class LogReplayTest : public ::testing::Test, private LogListener {
 protected:
  static constexpr ReplicaId kMe = {1, 91};

  struct Outcome {
    Lsn applied = 0;
    LogPosition last;
    bool incomplete = false;
    bool serving = false;
  };

  LogReplayTest() { writer_->Start(*this); }
  ~LogReplayTest() override { Shutdown(); }

  // Appends records up to `last`, each with `bytes` of payload.
  void AppendTo(Lsn last, size_t bytes = 8, uint32_t unlogged = 0) {
    const Rope payload = Rope::FromString(std::string(bytes, 'x'));
    for (Lsn lsn = records_.size() + 1; lsn <= last; ++lsn) {
      RecordHeader header;
      header.kind = static_cast<uint16_t>(RecordKind::kNoOp);
      header.epoch = epoch_;
      header.history = 7;
      header.lsn = lsn;
      header.previous_crc = CrcOf(lsn - 1);
      header.unlogged = unlogged;
      SealRecord(header, payload.pieces());
      ASSERT_TRUE(
          writer_->Append(header, payload.pieces(), Durability::kWritten).ok());
      records_.push_back({header, payload});
    }
  }

  // Later records differ from the ones that this removes.
  void TruncateTo(Lsn lsn) {
    const MarkRecord mark =
        MakeMark(RecordKind::kTruncate, 0, ++epoch_, 7, lsn, CrcOf(lsn));
    ASSERT_TRUE(
        writer_->Append(mark.header, {mark.piece()}, Durability::kWritten)
            .ok());
    records_.resize(lsn);
  }

  uint32_t CrcOf(Lsn lsn) const {
    return lsn == 0 ? 0 : records_[lsn - 1].header.crc32c;
  }

  void Hint(Lsn lsn, uint32_t crc) {
    ASSERT_TRUE(SaveCommitHints(*meta_, {{0, {lsn, crc}}}).ok());
  }

  // Stores the state as of `lsn`, with the records after it up to `tail_end`.
  void StoreState(Lsn lsn, Lsn tail_end = 0) {
    state_ = std::make_shared<v1::ShardState>();
    state_->set_format(2);
    state_->set_history(7);
    state_->set_lsn(lsn);
    state_->set_crc(CrcOf(lsn));
    for (; lsn < tail_end; ++lsn) {
      const Record& record = records_[lsn];
      state_->add_tail(
          std::string(reinterpret_cast<const char*>(&record.header),
                      sizeof(record.header)) +
          record.payload.Flatten());
    }
  }

  // Starts the host with `primary` as the shard's only replica, and waits for
  // the replay and, if that is this server, for the takeover.
  Outcome Restart(const ReplicaId& primary = {2, 92}) {
    Shutdown();
    const auto fail = [](const absl::Status& why) { ADD_FAILURE() << why; };
    log_ = std::make_unique<ServerLog>(OpenLog(), 1, fail);
    io_ = std::make_unique<ReplicaIo>(*meta_, *rows_, *log_, links_, fail,
                                      ReplicaIo::Options());
    std::vector<StoredShard> stored(1);
    stored[0].state = state_;
    host_ = std::make_unique<ShardHost>(*rows_, std::move(stored), *meta_,
                                        clock_, counters_, [] {});
    host_->SetWorld(*log_, {&log_->log(), &links_, io_.get(), &reports_},
                    round_memory_);
    host_->startup().ReportTo(progress_);
    if (primary == kMe) {
      ApplyAndWait(ViewWith(primary, /*fencing=*/true),
                   [this] { return IsFenced(); });
    }
    ApplyAndWait(ViewWith(primary, /*fencing=*/false),
                 [&] { return primary != kMe || Look().serving; });
    return Look();
  }

  void Shutdown() {
    writer_.reset();
    if (host_ == nullptr) return;
    host_->StopServing();
    io_->Stop();
    EXPECT_TRUE(log_->Stop().ok());
    host_.reset();
  }

  const MetaStore& meta() const { return *meta_; }

 private:
  void OnLogged(absl::Span<const LogProgress>, Durability) override {}
  void OnLogFailed(const absl::Status& why) override { ADD_FAILURE() << why; }

  std::unique_ptr<Log> OpenLog() {
    LogOptions options;
    options.path = dir_.path() + "/log";
    options.segment_bytes = 1 << 20;
    options.kept_bytes = 4 * kLogBlockBytes;
    return *Log::Open(options);
  }

  // Waits for the replay and for `is_done`.
  void ApplyAndWait(std::shared_ptr<const ClusterView> view,
                    const std::function<bool()>& is_done) {
    const absl::Status applied = host_->Apply(std::move(view), kMe);
    EXPECT_TRUE(applied.ok()) << applied;
    EXPECT_TRUE(WaitUntil([&] {
      return progress_.Text().empty() && is_done();
    })) << progress_.Text();
  }

  bool IsFenced() const {
    bool is_fenced = false;
    host_->ForEachShard([&](Shard& shard) {
      is_fenced = shard.replica().role() == Role::kFenced;
    });
    return is_fenced;
  }

  std::shared_ptr<const ClusterView> ViewWith(const ReplicaId& primary,
                                              bool fencing) {
    auto view = std::make_shared<ClusterView>();
    ShardConfig& config = view->shards.emplace_back().config;
    config.term = fencing ? epoch_ : epoch_ + 1;
    config.epoch = ++epoch_;
    config.history = 7;
    config.fencing = fencing;
    config.primary = fencing ? 0 : primary.server;
    config.in_sync = {primary};
    view->state = std::make_shared<v1::ClusterState>();
    return view;
  }

  Outcome Look() const {
    Outcome outcome;
    host_->ForEachShard([&](Shard& shard) {
      const ShardReport report = shard.Report();
      outcome = {report.lsn, report.last, shard.replica().incomplete(),
                 report.serving};
    });
    return outcome;
  }

  TempDir dir_;
  std::unique_ptr<RowStore> rows_ = *RowStore::Open(dir_.path(), {});
  std::unique_ptr<MetaStore> meta_ = *MetaStore::Open(dir_.path());
  std::unique_ptr<Log> writer_ = OpenLog();
  std::vector<Record> records_;
  Epoch epoch_ = 1;
  std::shared_ptr<v1::ShardState> state_;
  FakeClock clock_;
  MetricsRegistry metrics_;
  ShardCounters counters_{metrics_};
  PeerLinks links_{1, [](const ReplicaId&, const Rope&) {}};
  ReportBoard reports_{[] {}};
  Budget held_{kHeldBytesDefault};
  RoundMemory round_memory_{held_, nullptr};
  StartupProgress progress_;
  std::unique_ptr<ServerLog> log_;
  std::unique_ptr<ReplicaIo> io_;
  std::unique_ptr<ShardHost> host_;
};

TEST_F(LogReplayTest, AppliesRecordsUpToTheHintAndHoldsTheRest) {
  AppendTo(1500, 16 << 10);  // 24 MiB, more than is in flight at once
  StoreState(100);
  Hint(1490, CrcOf(1490));
  const Outcome outcome = Restart();
  EXPECT_EQ(outcome.applied, 1490u);
  EXPECT_EQ(outcome.last, (LogPosition{1500, CrcOf(1500), 1}));
  EXPECT_FALSE(outcome.incomplete);
}

TEST_F(LogReplayTest, TakesOverAfterTheReplay) {
  AppendTo(10);
  Hint(7, CrcOf(7));
  EXPECT_EQ(Restart(kMe).applied, 11u);  // with the no-op of the takeover
}

TEST_F(LogReplayTest, AppliesNothingWithoutAMatchingHint) {
  AppendTo(10);
  EXPECT_EQ(Restart().applied, 0u);
  for (const CommitHint hint :
       {CommitHint{7, CrcOf(7) + 1}, {10, CrcOf(10) + 1}, {11, CrcOf(10)}}) {
    Hint(hint.lsn, hint.crc);
    const Outcome outcome = Restart();
    EXPECT_EQ(outcome.applied, 0u) << hint.lsn;
    EXPECT_EQ(outcome.last.lsn, 10u) << hint.lsn;
  }
  Hint(10, CrcOf(10));
  EXPECT_EQ(Restart().applied, 10u);
}

TEST_F(LogReplayTest, SkipsTruncatedRecords) {
  AppendTo(10);
  const uint32_t removed = CrcOf(8);
  TruncateTo(5);
  AppendTo(9);
  Hint(8, removed);
  EXPECT_EQ(Restart().applied, 0u);
  Hint(8, CrcOf(8));
  const Outcome outcome = Restart();
  EXPECT_EQ(outcome.applied, 8u);
  EXPECT_EQ(outcome.last, (LogPosition{9, CrcOf(9), 2}));
}

TEST_F(LogReplayTest, TakesUnloggedPayloadsFromTheStoredState) {
  AppendTo(3, 8, /*unlogged=*/4);
  AppendTo(10);
  StoreState(1, /*tail_end=*/3);
  Hint(9, CrcOf(9));
  const Outcome outcome = Restart();
  EXPECT_EQ(outcome.applied, 9u);
  EXPECT_FALSE(outcome.incomplete);
}

TEST_F(LogReplayTest, Rule3_11_StaysIncompleteUntilItsLossIsCommitted) {
  AppendTo(3, 8, /*unlogged=*/4);
  AppendTo(10);
  Hint(9, CrcOf(9));
  EXPECT_TRUE(Restart().incomplete);
  StoreState(6);  // as a flush during the replay would
  EXPECT_TRUE(Restart().incomplete);
  EXPECT_FALSE(Restart(kMe).incomplete);
  Shutdown();
  EXPECT_THAT(*LoadIncompleteNotes(meta()), testing::IsEmpty());
}

TEST(StartupProgressTest, ChoosesTheUnitByTheTotal) {
  StartupProgress progress;
  progress.Set("loading rows", 1'200'000'000, 2'900'000'000);
  EXPECT_EQ(progress.Text(), "loading rows: 1.2 of 2.9 GB");
  progress.Set("replaying the log", 0, 5'000'000, "1 of 4 shards ready");
  EXPECT_EQ(progress.Refusal(),
            "the server is starting: replaying the log: 0.0 of 5.0 MB, 1 of 4 "
            "shards ready");
  progress.Clear();
  EXPECT_EQ(progress.Text(), "");
}

}  // namespace
}  // namespace paramo
