#include "server/store/disk/disk_guard.h"

#include <fcntl.h>
#include <gmock/gmock.h>
#include <gtest/gtest.h>
#include <sys/mount.h>
#include <unistd.h>

#include <filesystem>
#include <memory>
#include <string>
#include <vector>

#include "absl/time/clock.h"
#include "common/base/mutex.h"
#include "common/base/status.h"
#include "tests/hang_limit.h"
#include "tests/kit/wait.h"
#include "tests/unit/server/store/store_test_util.h"

namespace paramo {
namespace {

namespace fs = std::filesystem;
using testing::HasSubstr;

constexpr uint64_t kMiB = uint64_t{1} << 20;

TEST(DiskMarks, ScaleWithTheFileSystemUpToALimit) {
  const DiskMarks small = DiskMarks::For(200 * kMiB);
  EXPECT_EQ(small.reserve, 10 * kMiB);
  EXPECT_EQ(small.low, 10 * kMiB);
  EXPECT_EQ(small.high, 15 * kMiB);
  EXPECT_EQ(small.control, 5 * kMiB);
  const DiskMarks large = DiskMarks::For(kMiB << 20);
  EXPECT_EQ(large.reserve, 64 * kMiB);
  EXPECT_EQ(large.low, 256 * kMiB);
  EXPECT_EQ(large.control, 8 * kMiB);
}

TEST(DiskGuardOpen, NamesAMissingDirectory) {
  const TempDir dir;
  const absl::Status opened =
      DiskGuard::Open({dir.path() + "/missing", nullptr}).status();
  EXPECT_TRUE(absl::IsNotFound(opened));
  EXPECT_THAT(ToString(opened), HasSubstr("/missing"));
}

// On 32 MiB: reserve 4, low mark 1.6, high mark 2.4, control 2 MiB.
class DiskGuardTest : public testing::Test {
 protected:
  void SetUp() override {
    if (!disk_.mounted()) GTEST_SKIP() << "mounting a tmpfs needs root";
  }

  void Open() {
    const auto note = [this](bool full) {
      MutexLock lock(mu_);
      changes_.push_back(full);
    };
    guard_ = DiskGuard::Open({dir_.path(), note}).value();
  }
  uint64_t Free() const { return fs::space(dir_.path()).available; }
  // Takes `bytes` in one step, in addition to what it took before.
  void Take(uint64_t bytes) {
    const int fd = open(disk_.ballast().c_str(), O_WRONLY | O_CREAT, 0600);
    EXPECT_EQ(
        posix_fallocate(fd, lseek(fd, 0, SEEK_END), static_cast<off_t>(bytes)),
        0);
    close(fd);
  }
  bool WaitForChanges(const std::vector<bool>& expected) {
    return WaitUntil([&] {
      MutexLock lock(mu_);
      return changes_ == expected;
    });
  }
  bool WaitForFreeBytes(uint64_t bytes) {
    return WaitUntil([&] { return guard_->free_bytes() == bytes; });
  }

  TempDir dir_;
  SmallDisk disk_{dir_.path()};
  Mutex mu_;
  std::vector<bool> changes_ ABSL_GUARDED_BY(mu_);
  std::unique_ptr<DiskGuard> guard_;
};

TEST_F(DiskGuardTest, HoldsAnUnlinkedReserveUntilItStops) {
  Open();
  EXPECT_FALSE(guard_->full());
  EXPECT_TRUE(guard_->Check().ok());
  EXPECT_EQ(Free(), 28 * kMiB);
  EXPECT_EQ(guard_->free_bytes(), 28 * kMiB);
  EXPECT_TRUE(fs::is_empty(dir_.path()));
  guard_->Stop();
  EXPECT_EQ(Free(), 32 * kMiB);
}

TEST_F(DiskGuardTest, ReleasesTheReserveWhenFullAndResumesWithIt) {
  Open();
  Take(27 * kMiB);
  ASSERT_TRUE(WaitForChanges({true}));
  // 5 MiB is above the low mark, but below the 6.4 MiB at which it resumes.
  ASSERT_TRUE(WaitForFreeBytes(5 * kMiB));
  const absl::Status refusal = guard_->Check();
  EXPECT_TRUE(absl::IsResourceExhausted(refusal));
  EXPECT_THAT(ToString(refusal),
              HasSubstr("the disk is full: data directory " + dir_.path() +
                        " has 5.0 MiB free; drop a table"));
  fs::resize_file(disk_.ballast(), 26 * kMiB);
  ASSERT_TRUE(WaitForFreeBytes(6 * kMiB));
  EXPECT_TRUE(guard_->full());

  fs::resize_file(disk_.ballast(), 25 * kMiB);
  ASSERT_TRUE(WaitForChanges({true, false}));
  EXPECT_TRUE(guard_->Check().ok());
  EXPECT_EQ(Free(), 3 * kMiB);
}

TEST_F(DiskGuardTest, KeepsHalfOfTheReserveFromAProcessThatFillsTheDisk) {
  const auto take_the_rest = [this](bool) {
    MutexLock lock(mu_);
    Take(Free());
  };
  guard_ = DiskGuard::Open({dir_.path(), take_the_rest}).value();
  {
    MutexLock lock(mu_);  // the disk can be full before all of it is taken
    Take(27 * kMiB);
  }
  EXPECT_TRUE(WaitForFreeBytes(2 * kMiB));
  EXPECT_EQ(fs::file_size(disk_.ballast()), 30 * kMiB);
}

TEST_F(DiskGuardTest, AReportedErrorMakesItFullForAWhile) {
  absl::Status refusal;
  const auto note = [&](bool full) {
    MutexLock lock(mu_);
    if (full) refusal = guard_->Check();
    changes_.push_back(full);
  };
  guard_ = DiskGuard::Open({dir_.path(), note}).value();
  guard_->ReportOutOfSpace();
  EXPECT_TRUE(WaitForChanges({true, false}));
  guard_->Stop();
  EXPECT_THAT(ToString(refusal), HasSubstr("check quotas"));
  EXPECT_EQ(guard_->MeasureSpace().free, Free());  // a probe found no quota
}

TEST_F(DiskGuardTest, ALimitRefusesPushesAndCopiesButNotFlushes) {
  guard_ = DiskGuard::Open({dir_.path(), nullptr, 16 * kMiB}).value();
  EXPECT_EQ(guard_->free_bytes(), 14 * kMiB);  // less a reserve of 2
  Take(17 * kMiB);
  ASSERT_TRUE(WaitUntil([&] { return guard_->full(); }));
  EXPECT_THAT(ToString(guard_->Check()), HasSubstr("raise --disk-limit"));
  EXPECT_FALSE(guard_->MayCopy(kMiB));
  EXPECT_TRUE(guard_->MayWrite(kMiB));
  fs::resize_file(disk_.ballast(), 10 * kMiB);
  ASSERT_TRUE(WaitUntil([&] { return !guard_->full(); }));
  EXPECT_TRUE(WaitForFreeBytes(4 * kMiB));
}

TEST_F(DiskGuardTest, AQuotaIsRememberedUntilTheUsageExceedsIt) {
  DiskMeter meter(dir_.path(), /*limit_bytes=*/0);
  Take(8 * kMiB);
  meter.NoteQuotaReached(/*reserved=*/4 * kMiB);
  meter.Update(/*reserved=*/kMiB);
  EXPECT_EQ(meter.Read().expected.free, 3 * kMiB);
  EXPECT_EQ(meter.Read().allowed.free, 24 * kMiB);
  meter.Update(/*reserved=*/6 * kMiB);
  EXPECT_EQ(meter.Read().expected.free, 24 * kMiB);
}

TEST_F(DiskGuardTest, OpensOnAFullDiskAndResumesWhenItGrows) {
  Take(Free());
  Open();
  EXPECT_TRUE(guard_->full());
  ASSERT_EQ(mount("", dir_.path().c_str(), nullptr, MS_REMOUNT, "size=64m"), 0);
  ASSERT_TRUE(WaitForChanges({true, false}));
  EXPECT_EQ(Free(), 24 * kMiB);  // 64 - 32, less a reserve of 8
}

TEST_F(DiskGuardTest, AllowsWritesThatLeaveRoomForControlRecords) {
  Take(27 * kMiB);
  Open();
  ASSERT_TRUE(guard_->full());
  EXPECT_TRUE(guard_->MayWrite(3 * kMiB));
  EXPECT_FALSE(guard_->MayWrite(3 * kMiB + 1));
  EXPECT_FALSE(guard_->MayWrite(~uint64_t{0}));
  Take(4 * kMiB);
  EXPECT_FALSE(guard_->MayWrite(1));
}

TEST_F(DiskGuardTest, AMergeMayNotFillTheDisk) {
  ASSERT_EQ(mount("", dir_.path().c_str(), nullptr, MS_REMOUNT, "size=200m"),
            0);
  Open();
  // The reserve and the low mark take 10 MiB each.
  EXPECT_TRUE(guard_->MayMerge(180 * kMiB));
  EXPECT_FALSE(guard_->MayMerge(180 * kMiB + 1));
}

TEST_F(DiskGuardTest, ReclaimingMayUseHalfOfTheControlSpace) {
  Take(27 * kMiB);
  Open();
  ASSERT_TRUE(guard_->full());
  EXPECT_TRUE(guard_->MayMerge(4 * kMiB));
  EXPECT_FALSE(guard_->MayMerge(4 * kMiB + 1));
}

TEST_F(DiskGuardTest, AdmitsDeletesUntilTheyCouldFillTheDisk) {
  Take(27 * kMiB);
  Open();
  guard_->Stop();  // so that the half second does not end
  // 3 MiB may be written, and a delete counts four times its keys.
  EXPECT_TRUE(guard_->AdmitDelete(kMiB / 2));
  EXPECT_FALSE(guard_->AdmitDelete(kMiB / 4));
  EXPECT_TRUE(guard_->AdmitDelete(kMiB / 8));
}

TEST_F(DiskGuardTest, ADropMayUseHalfOfTheControlSpace) {
  Open();
  Take(27 * kMiB);
  ASSERT_TRUE(WaitForFreeBytes(5 * kMiB));
  Take(3 * kMiB);
  EXPECT_FALSE(guard_->MayWrite(1));
  guard_->NoteDrop();
  EXPECT_TRUE(guard_->MayWrite(kMiB));
  EXPECT_FALSE(guard_->MayWrite(kMiB + 1));
}

}  // namespace
}  // namespace paramo
