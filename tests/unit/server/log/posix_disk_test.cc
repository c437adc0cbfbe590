// The log on real files.
#include <fcntl.h>
#include <unistd.h>

#include <cerrno>
#include <cstdlib>
#include <filesystem>
#include <memory>
#include <string>

#include "common/base/random.h"
#include "server/log/disk.h"
#include "tests/unit/server/log/log_test_util.h"

namespace {
int signals_to_come = 0;  // each ends a posix_fallocate
bool disk_is_full = false;
}  // namespace

// In place of libc's: whether a signal ends it depends on the file system, and
// on the kernel.
extern "C" int posix_fallocate(int fd, off_t offset, off_t bytes) {
  if (signals_to_come > 0) {
    --signals_to_come;
    return EINTR;
  }
  if (disk_is_full) return ENOSPC;
  return fallocate(fd, /*mode=*/0, offset, bytes) == 0 ? 0 : errno;
}

namespace paramo {
namespace {

namespace fs = std::filesystem;

class LogPosixTest : public LogTest {
 protected:
  void SetUp() override {
    std::string path = testing::TempDir() + "/paramo_log_XXXXXX";
    ASSERT_NE(mkdtemp(path.data()), nullptr);
    dir_ = path;
  }
  void TearDown() override { fs::remove_all(dir_); }
  LogOptions RealOptions() {
    LogOptions options = Options(disk_);
    options.disk = nullptr;
    options.boot_id.clear();
    options.path = dir_ + "/log";
    return options;
  }

  std::string dir_;
};

// A server that was killed may be started again with a smaller buffer.
TEST_F(LogPosixTest, SharedMemoryKeepsWhatLiesBeyondTheSizeThatIsAskedFor) {
  constexpr size_t kBytes = 3 * kLogPageBytes;
  for (const size_t size : {kBytes, kLogPageBytes}) {
    const auto memory = PosixLogDisk().MapShared(dir_, "shared", size);
    ASSERT_TRUE(memory.ok()) << memory.status();
    ASSERT_EQ(memory->bytes.size(), kBytes);
    EXPECT_EQ(memory->bytes.back(), size == kBytes ? 0 : 7);
    memory->bytes.back() = 7;
  }
}

// Else it would be removed, with records that no segment has.
TEST_F(LogPosixTest, SharedMemoryOutlivesASignalWhileRoomIsMade) {
  constexpr size_t kBytes = 3 * kLogPageBytes;
  PosixLogDisk().MapShared(dir_, "shared", kBytes)->bytes.back() = 7;
  signals_to_come = 2;
  const auto memory = PosixLogDisk().MapShared(dir_, "shared", kBytes);
  EXPECT_EQ(signals_to_come, 0);
  ASSERT_TRUE(memory.ok()) << memory.status();
  EXPECT_EQ(memory->bytes.back(), 7);
}

TEST_F(LogPosixTest, SharedMemoryThatCannotGrowStaysAsItWas) {
  constexpr size_t kBytes = 3 * kLogPageBytes;
  PosixLogDisk().MapShared(dir_, "shared", kBytes)->bytes.back() = 7;
  disk_is_full = true;
  EXPECT_FALSE(PosixLogDisk().MapShared(dir_, "shared", 2 * kBytes).ok());
  EXPECT_FALSE(PosixLogDisk().MapShared(dir_, "new", kBytes).ok());
  disk_is_full = false;
  EXPECT_FALSE(fs::exists(dir_ + "/new"));
  const auto memory = PosixLogDisk().MapShared(dir_, "shared", kBytes);
  ASSERT_TRUE(memory.ok()) << memory.status();
  ASSERT_EQ(memory->bytes.size(), kBytes);
  EXPECT_EQ(memory->bytes.back(), 7);
}

TEST_F(LogPosixTest, AppendsRollsReleasesReadsAndRecovers) {
  LogOptions options = RealOptions();
  options.segment_bytes = 1 << 20;
  ShardEnd a(0);
  ShardEnd b(1);
  for (int life = 0; life < 3; ++life) {
    auto log = Start(options);
    ASSERT_NE(log, nullptr);
    EXPECT_EQ(recovery_->Shard(1).last_lsn, b.lsn);
    EXPECT_TRUE(recovery_->corruptions().empty());
    for (int i = 0; i < 30; ++i) {
      ASSERT_TRUE(a.Append(*log, 100'000, Durability::kSynced).ok());
      ASSERT_TRUE(b.Append(*log, 100).ok());
      if (i % 7 == 0) AppendAlone(*log, a);
    }
    ASSERT_TRUE(listener_->WaitSynced(0, a.lsn));
    const Lsn from = a.lsn - 4;
    EXPECT_EQ(LsnsOf(*log->Read(0, from, kLogReadBytesMax)),
              Range(from, a.lsn));
    log->Release(0, a.lsn);
    log->Release(1, b.lsn);
    ASSERT_TRUE(log->Stop().ok());
    EXPECT_EQ(log->Stats().segments, 1u);
  }
}

// Whole pages go past the kernel's cache when they lie in memory as they will
// in the file, the rest through it.
TEST_F(LogPosixTest, AFileIsWhatWasAppendedWhereverThatLay) {
  auto created = PosixLogDisk().Create(dir_, "file");
  ASSERT_TRUE(created.ok()) << created.status();
  LogFile& file = **created;
  constexpr size_t kBytesMax = size_t{1} << 20;
  const std::unique_ptr<uint8_t, decltype(&std::free)> memory(
      static_cast<uint8_t*>(std::aligned_alloc(kLogPageBytes, 2 * kBytesMax)),
      &std::free);
  BitGen gen(/*seed=*/5);
  std::string all;
  for (int i = 0; i < 100; ++i) {
    const size_t offset =
        i % 3 == 0 ? gen.Below(kLogPageBytes) : all.size() % kLogPageBytes;
    const size_t size = gen.Below(i % 5 == 0 ? 100 : kBytesMax);
    uint8_t* const begin = memory.get() + offset;
    for (size_t at = 0; at < size; ++at) {
      begin[at] = static_cast<uint8_t>(gen.Next());
    }
    const size_t cut = std::min(size, kLogPageBytes * 40 - offset);
    const iovec pieces[] = {{begin, cut}, {begin + cut, size - cut}};
    ASSERT_TRUE(file.Append(pieces).ok());
    all.append(reinterpret_cast<char*>(begin), size);
  }
  ASSERT_TRUE(file.Sync().ok());
  std::string read(all.size(), '\0');
  ASSERT_TRUE(file.Read(0, read.size(), read.data()).ok());
  EXPECT_EQ(read, all);
}

TEST_F(LogPosixTest, RefusesADirectoryUnderASegmentsName) {
  fs::create_directories(dir_ + "/log/00000001-0000000000000000.log");
  EXPECT_EQ(Log::Open(RealOptions()).status().code(),
            absl::StatusCode::kFailedPrecondition);
}

TEST_F(LogPosixTest, SaysThatADirectoryCannotBeMade) {
  std::FILE* file = std::fopen((dir_ + "/log").c_str(), "w");
  ASSERT_NE(file, nullptr);
  std::fclose(file);
  EXPECT_FALSE(Log::Open(RealOptions()).ok());
}

}  // namespace
}  // namespace paramo
