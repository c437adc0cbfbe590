// What the files of a killed log prove under another boot id.
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <csignal>
#include <filesystem>
#include <fstream>
#include <string>

#include "server/log/buffer.h"
#include "server/log/mark.h"
#include "tests/unit/server/log/log_test_util.h"

namespace paramo {
namespace {

namespace fs = std::filesystem;

constexpr size_t kSectorBytes = 512;
constexpr size_t kRecordBytes = sizeof(RecordHeader) + 40;

class OtherBootTest : public LogTest {
 protected:
  void SetUp() override {
    // qemu-user has no robust futexes.
    if (syscall(SYS_set_robust_list, nullptr, 0) != 0 && errno == ENOSYS) {
      GTEST_SKIP() << "needs robust futexes";
    }
    ASSERT_NE(mkdtemp(root_.data()), nullptr);
    if (PosixLogDisk().CopiesOnWrite(root_)) GTEST_SKIP() << "needs a buffer";
  }
  void TearDown() override { fs::remove_all(root_); }

  LogOptions OptionsOf(const std::string& boot) const {
    LogOptions options = Options(PosixLogDisk(), boot);
    options.path = root_ + "/log";
    options.mark_path = root_ + "/mark";
    if (!has_buffer_) options.kept_bytes = 0;
    return options;
  }

  // Appends `count` records in a process that is then killed. Without a writer,
  // they stay in the buffer.
  enum class Writer { kRuns, kStalls };
  void AppendAndDie(int count, Writer writer) {
    const pid_t child = fork();
    ASSERT_GE(child, 0);
    if (child == 0) {
      const auto log = Log::Open(OptionsOf("boot-1")).value();
      ShardEnd shard(0);
      shard.Resume(*log->TakeRecovery());
      Listener listener;
      if (writer == Writer::kRuns) log->Start(listener);
      for (int i = 0; i < count; ++i) shard.Append(*log).IgnoreError();
      if (writer == Writer::kRuns) listener.WaitWritten(0, shard.lsn);
      raise(SIGKILL);
    }
    ASSERT_EQ(waitpid(child, nullptr, 0), child);
  }

  // Returns the last record if the log proves that it lacks none.
  std::optional<Lsn> FindProvenEnd() {
    const auto recovery =
        Log::Open(OptionsOf("boot-2")).value()->TakeRecovery();
    EXPECT_TRUE(recovery->DamageOf(0).ok()) << recovery->DamageOf(0);
    EXPECT_NE(recovery->may_lack_unsynced(),
              recovery->final_boot_id() == "boot-1");
    if (recovery->may_lack_unsynced()) return std::nullopt;
    return recovery->Shard(0).last_lsn;
  }

  std::string Read(const std::string& name, size_t offset, size_t size) const {
    std::string bytes(size, '\0');
    std::ifstream(root_ + name).seekg(offset).read(bytes.data(), size);
    return bytes;
  }
  void Write(const std::string& name, size_t offset, const std::string& bytes) {
    std::fstream(root_ + name).seekp(offset) << bytes;
  }
  void CutFirstSegment() {
    const std::string path = root_ + "/log/" + SegmentName{1, 0}.Format();
    fs::resize_file(path, fs::file_size(path) - 1);
  }

  std::string root_ = testing::TempDir() + "/paramo_boot_XXXXXX";
  bool has_buffer_ = true;
};

TEST_F(OtherBootTest, AKillLosesNothing) {
  AppendAndDie(5, Writer::kRuns);
  AppendAndDie(3, Writer::kStalls);
  EXPECT_EQ(FindProvenEnd(), 8u);
}

TEST_F(OtherBootTest, AKillLosesNothingWithoutABuffer) {
  has_buffer_ = false;
  AppendAndDie(5, Writer::kRuns);
  EXPECT_EQ(FindProvenEnd(), 5u);
}

TEST_F(OtherBootTest, AShortSegmentIsAPowerLoss) {
  AppendAndDie(5, Writer::kRuns);
  CutFirstSegment();
  EXPECT_EQ(FindProvenEnd(), std::nullopt);
}

TEST_F(OtherBootTest, AShortSegmentIsAPowerLossWithoutABuffer) {
  has_buffer_ = false;
  AppendAndDie(5, Writer::kRuns);
  CutFirstSegment();
  EXPECT_EQ(FindProvenEnd(), std::nullopt);
}

TEST_F(OtherBootTest, AnEarlierRecordInABlockIsAPowerLoss) {
  AppendAndDie(3, Writer::kStalls);
  const size_t first =
      kLogPageBytes + sizeof(SegmentHeader) + sizeof(BatchHeader);
  Write("/log/buffer", first + kRecordBytes,
        Read("/log/buffer", first, kRecordBytes));
  EXPECT_EQ(FindProvenEnd(), std::nullopt);
}

TEST_F(OtherBootTest, ATornPageOfNotesIsAPowerLoss) {
  AppendAndDie(0, Writer::kStalls);
  const std::string earlier =
      Read("/log/buffer", 0, kLogPageBytes - kSectorBytes);
  AppendAndDie(3, Writer::kStalls);
  Write("/log/buffer", 0, earlier);
  EXPECT_EQ(FindProvenEnd(), std::nullopt);
}

TEST_F(OtherBootTest, TheStampOfAnEarlierExitProvesNothing) {
  AppendAndDie(2, Writer::kRuns);
  const std::string earlier = Read("/log/buffer", 0, kLogPageBytes);
  AppendAndDie(3, Writer::kStalls);
  Write("/log/buffer", 0, earlier);
  EXPECT_EQ(FindProvenEnd(), std::nullopt);
}

TEST_F(OtherBootTest, TheStampOfAReplacedMarkProvesNothing) {
  has_buffer_ = false;
  AppendAndDie(5, Writer::kRuns);
  const std::string mark = root_ + "/mark";
  ASSERT_TRUE(LogMark().Open(mark, *LogMark::Read(mark)).ok());
  EXPECT_EQ(FindProvenEnd(), std::nullopt);
}

}  // namespace
}  // namespace paramo
