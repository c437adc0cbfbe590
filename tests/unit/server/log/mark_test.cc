// The mark shows what the segments cannot: that some of them are gone.
#include <unistd.h>

#include <filesystem>
#include <string>

#include "tests/kit/failing_file.h"
#include "tests/unit/server/log/log_test_util.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;

class LogMarkTest : public LogTest {
 protected:
  LogMarkTest() { std::filesystem::remove(path_); }
  ~LogMarkTest() override { std::filesystem::remove(path_); }

  LogOptions Marked(LogDisk& disk, const std::string& boot = "boot-1") const {
    LogOptions options = Options(disk, boot);
    options.mark_path = path_;
    return options;
  }

  // One run of a server, which begins a segment and appends a record to it.
  void RunOnce(ShardEnd& shard) {
    const std::unique_ptr<Log> log = Start(Marked(disk_));
    AppendAlone(*log, shard);
  }

  // Copies the segments whose number is in [first, last].
  void CopySegments(MemoryDisk& to, uint64_t first, uint64_t last) const {
    for (const std::string& name : disk_.Names()) {
      const auto segment = SegmentName::Parse(name);
      if (segment && segment->number >= first && segment->number <= last) {
        to.Put(name, disk_.Bytes(name));
      }
    }
  }

  std::unique_ptr<LogRecovery> Reopen(MemoryDisk& disk,
                                      const std::string& boot = "boot-1") {
    auto log = Log::Open(Marked(disk, boot));
    EXPECT_TRUE(log.ok()) << log.status();
    return (*log)->TakeRecovery();
  }

  const std::string path_ =
      absl::StrCat(testing::TempDir(), "log-mark-", getpid());
  ShardEnd first_{0};
  ShardEnd second_{1};
  MemoryDisk copy_;
};

TEST_F(LogMarkTest, AnIntactLogLacksNothing) {
  RunOnce(first_);
  RunOnce(second_);
  EXPECT_THAT(Reopen(disk_)->corruptions(), IsEmpty());
  EXPECT_THAT(Reopen(disk_, "boot-2")->corruptions(), IsEmpty());
}

TEST_F(LogMarkTest, ASyncFailsIfTheVolumeFailsRightAfterIt) {
  const std::unique_ptr<Log> log = Start(Marked(disk_));
  ASSERT_TRUE(FailWritesTo(path_, WriteFailure::kBroken));
  AppendAlone(*log, first_);
  EXPECT_FALSE(log->SyncAppended().ok());
}

TEST_F(LogMarkTest, LagsOnAFullDisk) {
  const std::unique_ptr<Log> log = Start(Marked(disk_));
  ASSERT_TRUE(FailWritesTo(path_, WriteFailure::kFull));
  AppendAlone(*log, first_);
  EXPECT_TRUE(log->SyncAppended().ok());
}

TEST_F(LogMarkTest, MissingSegmentsDamageEveryShard) {
  RunOnce(first_);
  const auto recovery = Reopen(copy_);
  EXPECT_THAT(recovery->corruptions(), ElementsAre(HasSubstr("are missing")));
  EXPECT_FALSE(recovery->DamageOf(0).ok());
  EXPECT_FALSE(recovery->DamageOf(7).ok());
}

TEST_F(LogMarkTest, AMissingNewestSegmentIsNoticedAfterAReboot) {
  RunOnce(first_);
  RunOnce(first_);
  CopySegments(copy_, 1, 1);
  EXPECT_FALSE(Reopen(copy_, "boot-2")->DamageOf(0).ok());
}

TEST_F(LogMarkTest, AMissingOldestSegmentDamagesTheShardsThatHadOnlyIt) {
  RunOnce(first_);
  RunOnce(second_);
  CopySegments(copy_, 2, 2);
  const auto recovery = Reopen(copy_);
  EXPECT_FALSE(recovery->DamageOf(0).ok());
  EXPECT_TRUE(recovery->DamageOf(1).ok());
}

TEST_F(LogMarkTest, AnOlderCopyOfTheSameSegmentIsNoticed) {
  {
    const std::unique_ptr<Log> log = Start(Marked(disk_));
    AppendAlone(*log, first_, 40, Durability::kSynced);
    CopySegments(copy_, 1, 1);
    AppendAlone(*log, first_, 40, Durability::kSynced);
  }
  EXPECT_THAT(Reopen(copy_, "boot-2")->corruptions(),
              ElementsAre(HasSubstr("older copy")));
}

TEST_F(LogMarkTest, SegmentsThatTheLogDeletesAreNotMissing) {
  RunOnce(first_);
  {
    const std::unique_ptr<Log> log = Start(Marked(disk_));
    log->Release(0, 1);
  }
  ASSERT_EQ(LogMark::Read(path_)->oldest, 2u);
  EXPECT_THAT(Reopen(disk_)->corruptions(), IsEmpty());
}

TEST_F(LogMarkTest, ADeletedSegmentThatACopyBringsBackIsRemoved) {
  RunOnce(first_);
  const std::string obsolete = SegmentName{1, 0}.Format();
  copy_.Put(obsolete, disk_.Bytes(obsolete));
  RunOnce(first_);
  Start(Marked(disk_))->Release(0, 2);
  ASSERT_EQ(LogMark::Read(path_)->oldest, 3u);
  CopySegments(copy_, 3, 3);
  EXPECT_THAT(Reopen(copy_, "boot-2")->corruptions(), IsEmpty());
  EXPECT_THAT(copy_.Names(), testing::Not(testing::Contains(obsolete)));
}

TEST_F(LogMarkTest, AMarkThatDoesNotKnowTheBeginningRemovesNothing) {
  RunOnce(first_);
  LogExtent restored = *LogMark::Read(path_);
  restored.oldest = restored.newest + 1;
  RunOnce(first_);
  ASSERT_TRUE(LogMark().Open(path_, restored).ok());
  EXPECT_EQ(Reopen(disk_)->Shard(0).first_lsn(), 1u);
}

TEST_F(LogMarkTest, ALossIsFoundAgainUntilItHasBeenRecorded) {
  RunOnce(first_);
  LogOptions options = Marked(copy_);
  options.on_recovered = [](const LogRecovery&) {
    return absl::UnavailableError("cannot record it");
  };
  ASSERT_FALSE(Log::Open(options).ok());
  EXPECT_FALSE(Reopen(copy_)->DamageOf(0).ok());
}

}  // namespace
}  // namespace paramo
