// The log waits for space on a full disk and loses nothing.
#include <sys/mount.h>

#include <algorithm>
#include <atomic>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <memory>
#include <string>

#include "absl/strings/match.h"
#include "server/log/disk.h"
#include "server/log/segment.h"
#include "tests/kit/wait.h"
#include "tests/unit/server/log/log_test_util.h"

namespace paramo {
namespace {

namespace fs = std::filesystem;

constexpr size_t kUnlimited = size_t{1} << 40;

// Records `first` to `last` of shard 0 are there, and nothing is damaged.
void ExpectRecords(const LogRecovery& recovery, Lsn first, Lsn last) {
  EXPECT_TRUE(recovery.corruptions().empty());
  EXPECT_TRUE(recovery.Shard(0).damage.ok());
  EXPECT_EQ(LsnsOf(recovery.Shard(0)), Range(first, last));
}

class LogFullDiskTest : public LogTest {
 protected:
  std::unique_ptr<Log> StartCounting(LogOptions options) {
    options.on_out_of_space = [this] { ++attempts_; };
    return Start(std::move(options));
  }
  // Every record of 5000 bytes fills a segment.
  std::unique_ptr<Log> StartWithSmallSegments() {
    LogOptions options = Options(disk_);
    options.segment_bytes = kLogSegmentBytesMin;
    return StartCounting(options);
  }

  void LeaveFree(size_t bytes) {
    for (const std::string& name : disk_.Names()) {
      bytes += disk_.Bytes(name).size();
    }
    disk_.set_capacity(bytes);
  }
  bool WaitForRetries() {
    const int before = attempts_;
    return WaitUntil([&] { return attempts_ >= before + 2; });
  }
  int CountFiles(absl::string_view part) const {
    const std::vector<std::string> names = disk_.Names();
    return static_cast<int>(std::ranges::count_if(names, [&](const auto& name) {
      return absl::StrContains(name, part);
    }));
  }
  // Leaves record 3 in the log and the segments of 1 and 2 as spares.
  void MakeTwoSpares(Log& log) {
    for (int i = 0; i < 3; ++i) AppendAlone(log, shard_, 5000);
    log.Release(0, 2);
    ASSERT_TRUE(WaitUntil([&] { return log.Stats().segments == 1; }));
    ASSERT_EQ(CountFiles(kSparePrefix), 2);
  }
  void ExpectAfterKill(Lsn first, Lsn last, const char* boot = "boot-1") {
    const auto recovery = Recover(disk_, boot);
    ASSERT_TRUE(recovery.ok()) << recovery.status();
    ExpectRecords(**recovery, first, last);
  }

  std::atomic<int> attempts_ = 0;
  ShardEnd shard_{0};
};

TEST_F(LogFullDiskTest, FinishesAPartialWriteWhenSpaceReturns) {
  auto log = StartCounting(Options(disk_));
  AppendAlone(*log, shard_);
  LeaveFree(10);  // ends within the batch header
  ASSERT_TRUE(shard_.Append(*log, 5000, Durability::kSynced).ok());
  ASSERT_TRUE(WaitForRetries());
  EXPECT_TRUE(log->IsOutOfSpace());
  EXPECT_FALSE(log->HasRoom(1));
  LeaveFree(1000);  // ends within the record
  ASSERT_TRUE(shard_.Append(*log, 5000, Durability::kSynced).ok());
  ASSERT_TRUE(WaitForRetries());
  EXPECT_EQ(listener_->written(0), 1u);

  disk_.set_capacity(kUnlimited);
  ASSERT_TRUE(listener_->WaitSynced(0, 3));
  EXPECT_FALSE(log->IsOutOfSpace());
  EXPECT_TRUE(log->HasRoom(1));
  EXPECT_TRUE(listener_->failures().empty());
  ExpectAfterKill(1, 3, "boot-2");
}

TEST_F(LogFullDiskTest, AKillWhileWaitingLosesNoAcknowledgedRecord) {
  auto log = StartCounting(Options(disk_));
  LeaveFree(1000);
  for (int i = 0; i < 2; ++i) {  // the waiting batch and the next one
    ASSERT_TRUE(shard_.Append(*log, 5000).ok());
    ASSERT_TRUE(WaitForRetries());
  }
  ASSERT_EQ(shard_.kept, 2u);
  ExpectAfterKill(1, 2);
}

TEST_F(LogFullDiskTest, SyncAppendedFailsInsteadOfWaiting) {
  auto log = Start();
  LeaveFree(0);
  ASSERT_TRUE(shard_.Append(*log).ok());
  const absl::Status synced = log->SyncAppended();
  EXPECT_TRUE(absl::IsResourceExhausted(synced)) << synced;
  EXPECT_THAT(ToString(synced), testing::HasSubstr("No space left"));
  disk_.set_capacity(kUnlimited);
  ASSERT_TRUE(listener_->WaitWritten(0, 1));
  EXPECT_TRUE(log->SyncAppended().ok());
}

TEST_F(LogFullDiskTest, StopFailsAndLeavesALogThatRecovers) {
  auto log = StartCounting(Options(disk_));
  AppendAlone(*log, shard_);
  LeaveFree(100);
  ASSERT_TRUE(shard_.Append(*log, 5000).ok());
  ASSERT_TRUE(WaitForRetries());
  EXPECT_TRUE(absl::IsResourceExhausted(log->Stop()));
  EXPECT_EQ(listener_->synced(0), 1u);
  ExpectAfterKill(1, 2);
  ExpectAfterKill(1, 1, "boot-2");
}

TEST_F(LogFullDiskTest, AFailedSyncWhileWaitingIsFatal) {
  auto log = StartCounting(Options(disk_));
  AppendAlone(*log, shard_);
  LeaveFree(0);
  ASSERT_TRUE(shard_.Append(*log).ok());
  ASSERT_TRUE(WaitForRetries());
  disk_.FailSyncs();
  EXPECT_FALSE(log->SyncAppended().ok());
  ASSERT_TRUE(listener_->WaitFailed());
  EXPECT_TRUE(absl::IsDataLoss(log->Stop()));
}

TEST_F(LogFullDiskTest, RollsWhenSpaceReturns) {
  auto log = StartWithSmallSegments();
  AppendAlone(*log, shard_, 5000);
  LeaveFree(sizeof(SegmentHeader) / 2);
  ASSERT_TRUE(shard_.Append(*log).ok());
  ASSERT_TRUE(WaitForRetries());
  disk_.set_capacity(kUnlimited);
  ASSERT_TRUE(listener_->WaitWritten(0, 2));
  EXPECT_EQ(CountFiles(kUnfinishedSuffix), 0);
  ExpectAfterKill(1, 2);
}

TEST_F(LogFullDiskTest, StopDuringARollLosesNoAcknowledgedRecord) {
  auto log = StartWithSmallSegments();
  AppendAlone(*log, shard_, 5000);
  LeaveFree(0);
  ASSERT_TRUE(shard_.Append(*log).ok());
  ASSERT_TRUE(WaitForRetries());
  EXPECT_TRUE(absl::IsResourceExhausted(log->Stop()));
  ExpectAfterKill(1, 2);
}

TEST_F(LogFullDiskTest, ARollThatUsedUpASpareIsRepeated) {
  auto log = StartWithSmallSegments();
  MakeTwoSpares(*log);
  disk_.FailSegmentRenames(2);
  AppendAlone(*log, shard_);
  EXPECT_EQ(CountFiles(kUnfinishedSuffix), 0);
  ExpectAfterKill(3, 4);
}

TEST_F(LogFullDiskTest, DeletesSparesBeforeItWaits) {
  auto log = StartWithSmallSegments();
  MakeTwoSpares(*log);
  LeaveFree(0);
  AppendAlone(*log, shard_, 8000);  // needs the space of both spares
  EXPECT_EQ(attempts_, 0);
  EXPECT_EQ(CountFiles(kSparePrefix), 0);
  ExpectAfterKill(3, 4);
}

TEST_F(LogFullDiskTest, KeepsNoSparesWhileTheDiskIsFull) {
  auto log = StartWithSmallSegments();
  MakeTwoSpares(*log);
  for (const bool full : {true, false}) {
    log->SetDiskFull(full);
    EXPECT_EQ(CountFiles(kSparePrefix), 0);
    for (int i = 0; i < 2; ++i) AppendAlone(*log, shard_, 5000);
    AppendAlone(*log, shard_);
    log->Release(0, shard_.lsn);
    ASSERT_TRUE(WaitUntil([&] { return log->Stats().segments == 1; }));
    EXPECT_EQ(CountFiles(kSparePrefix) == 0, full);
  }
}

TEST_F(LogFullDiskTest, FreesAReleasedNewestSegmentWhenTheDiskIsFull) {
  auto log = Start();
  for (int i = 0; i < 2; ++i) AppendAlone(*log, shard_, 600'000);
  log->Release(0, 2);
  log->SetDiskFull(true);
  ASSERT_TRUE(WaitUntil(
      [&] { return log->Stats().segment_bytes == sizeof(SegmentHeader); }));
  EXPECT_EQ(disk_.Names().size(), 1u);
  AppendAlone(*log, shard_);
  ExpectAfterKill(3, 3);
}

// On a tmpfs of 8 MiB. The parameter: whether the log has a buffer.
class LogFullTmpfsTest : public LogFullDiskTest,
                         public testing::WithParamInterface<bool> {
 protected:
  static constexpr size_t kRecordBytes = 300'000;  // written with O_DIRECT

  void SetUp() override {
    dir_ = testing::TempDir() + "/paramo_log_XXXXXX";
    ASSERT_NE(mkdtemp(dir_.data()), nullptr);
    if (mount("tmpfs", dir_.c_str(), "tmpfs", 0, "size=8m") != 0) {
      GTEST_SKIP() << "mounting a tmpfs needs root";
    }
  }
  void TearDown() override {
    umount2(dir_.c_str(), MNT_DETACH);
    fs::remove_all(dir_);
  }

  LogOptions RealOptions() {
    LogOptions options = Options(disk_);
    options.disk = nullptr;
    options.path = dir_ + "/log";
    options.segment_bytes = 2 * kRecordBytes;
    if (!GetParam()) options.kept_bytes = 0;
    return options;
  }
  void Fill(size_t free_bytes) {
    const size_t bytes = fs::space(dir_).available - free_bytes;
    std::ofstream(dir_ + "/filler") << std::string(bytes, 'x');
  }
  void Empty() { fs::remove(dir_ + "/filler"); }

  std::string dir_;
};

INSTANTIATE_TEST_SUITE_P(Buffer, LogFullTmpfsTest, testing::Bool());

TEST_P(LogFullTmpfsTest, ContinuesAfterFailedWritesAndRolls) {
  auto log = StartCounting(RealOptions());
  // Records 3 and 5 begin a segment.
  for (const size_t free_bytes : {0, 100'000, 0, 4096, 200'000}) {
    Fill(free_bytes);
    ASSERT_TRUE(shard_.Append(*log, kRecordBytes).ok());
    ASSERT_TRUE(WaitForRetries());
    Empty();
    ASSERT_TRUE(listener_->WaitWritten(0, shard_.lsn));
  }
  ASSERT_TRUE(log->Stop().ok());
  log.reset();
  ASSERT_NE(Start(RealOptions()), nullptr);
  ExpectRecords(*recovery_, 1, 5);
}

TEST_P(LogFullTmpfsTest, RecoversAfterAStopOnceThereIsSpace) {
  auto log = StartCounting(RealOptions());
  AppendAlone(*log, shard_, kRecordBytes);
  Fill(100'000);
  ASSERT_TRUE(shard_.Append(*log, kRecordBytes).ok());
  ASSERT_TRUE(WaitForRetries());
  EXPECT_TRUE(absl::IsResourceExhausted(log->Stop()));
  log.reset();
  EXPECT_TRUE(absl::IsResourceExhausted(Log::Open(RealOptions()).status()));
  Empty();
  ASSERT_NE(Start(RealOptions()), nullptr);
  ExpectRecords(*recovery_, 1, GetParam() ? 2 : 1);
}

}  // namespace
}  // namespace paramo
