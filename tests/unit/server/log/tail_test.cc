// What a start believes about the end of the log.
#include <fcntl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <csignal>
#include <string>

#include "common/base/descriptor.h"
#include "server/log/exit_stamp.h"
#include "server/log/tail_verdict.h"
#include "tests/unit/server/log/log_test_util.h"

namespace paramo {
namespace {

TEST(TailVerdictTest, FollowsFromTheEvidence) {
  using enum ExitStamp::State;
  using enum TailEvidence::Buffer;
  const TailVerdict lost = {};
  const TailVerdict kept = {.kept_unsynced_writes = true,
                            .needs_written_mark = true};
  TailVerdict exact = kept;
  exact.uses_buffer = true;
  TailVerdict damaged = kept;
  damaged.lacks_buffer = true;
  TailVerdict proven = exact;
  proven.is_final = true;
  const struct {
    const char* name;
    TailEvidence evidence;
    TailVerdict verdict;
  } cases[] = {
      {"kill", {.buffer_stamp = kSet, .mark_stamp = kSet}, exact},
      {"kill of a release without stamps", {}, exact},
      {"older mark", {.buffer_stamp = kSet, .mark_stamp = kPending}, exact},
      {"reboot", {.same_boot = false, .buffer_stamp = kSet}, lost},
      {"kill with the writer's own stamp",
       {.buffer_stamp = kSet, .has_writers_stamp = true},
       proven},
      {"kill and a new boot id",
       {.same_boot = false,
        .buffer_stamp = kSet,
        .has_writers_stamp = true,
        .is_verified = true},
       proven},
      {"kill and then a power loss",
       {.same_boot = false, .buffer_stamp = kSet, .has_writers_stamp = true},
       lost},
      {"failed volume",
       {.buffer_stamp = kPending, .mark_stamp = kPending},
       lost},
      {"torn buffer", {.buffer = kUnusable, .buffer_stamp = kPending}, lost},
      {"failed volume without stamps", {.buffer = kBehind}, lost},
      {"copy of a running log",
       {.buffer_stamp = kPending, .mark_stamp = kSet},
       {.needs_written_mark = true}},
      {"deleted buffer", {.buffer = kUnusable, .mark_stamp = kSet}, damaged},
      {"buffer of an earlier run",
       {.buffer = kOfEarlierSegment, .buffer_stamp = kSet},
       damaged},
      {"kill on btrfs", {.had_buffer = false, .mark_stamp = kSet}, kept},
      {"failed btrfs", {.had_buffer = false, .mark_stamp = kPending}, lost},
  };
  for (const auto& one : cases) {
    EXPECT_EQ(JudgeTail(one.evidence), one.verdict) << one.name;
  }
}

using LogTailTest = LogTest;

TEST_F(LogTailTest, AStaleBufferWithoutAStampCutsNoSyncedRecord) {
  for (int later = 1; later <= 3; ++later) {
    MemoryDisk disk;
    const auto log = Start(Options(disk));
    ShardEnd shard(0);
    AppendAlone(*log, shard, 40, Durability::kSynced);
    MemoryDisk remounted;
    disk.CopySharedTo(remounted);
    for (int i = 0; i < later; ++i) {
      AppendAlone(*log, shard, 40, Durability::kSynced);
    }
    for (const auto& name : disk.Names()) remounted.Put(name, disk.Bytes(name));
    const auto recovery = Recover(remounted, "boot-1").value();
    EXPECT_TRUE(recovery->DamageOf(0).ok());
    EXPECT_EQ(recovery->Shard(0).last_lsn, shard.lsn);
    EXPECT_EQ(recovery->may_lack_unsynced(), later > 1);
  }
}

class ExitStampTest : public testing::Test {
 protected:
  static constexpr size_t kOffset = 56;

  void SetUp() override {
    // qemu-user has no robust futexes.
    if (syscall(SYS_set_robust_list, nullptr, 0) != 0 && errno == ENOSYS) {
      GTEST_SKIP() << "needs robust futexes";
    }
    file_ = Descriptor(mkstemp(path_.data()));
    ASSERT_TRUE(file_.valid());
  }
  void TearDown() override { unlink(path_.c_str()); }
  ExitStamp::State Read() const { return ExitStamp::Read(path_, kOffset); }

  std::string path_ = testing::TempDir() + "/paramo_stamp_XXXXXX";
  Descriptor file_;
};

TEST_F(ExitStampTest, IsPendingWhileItsOwnerLives) {
  EXPECT_EQ(Read(), ExitStamp::State::kAbsent);
  for (int run = 0; run < 2; ++run) {
    auto stamp = ExitStamp::Arm(path_, kOffset).value();
    EXPECT_EQ(Read(), ExitStamp::State::kPending);
    stamp.reset();
    EXPECT_EQ(Read(), ExitStamp::State::kSet);
  }
}

TEST_F(ExitStampTest, AKillSetsItEvenInAnEvictedPage) {
  const pid_t child = fork();
  ASSERT_GE(child, 0);
  if (child == 0) {
    const auto stamp = ExitStamp::Arm(path_, kOffset);
    posix_fadvise(file_.get(), 0, 0, POSIX_FADV_DONTNEED);
    raise(SIGKILL);
  }
  ASSERT_EQ(waitpid(child, nullptr, 0), child);
  EXPECT_EQ(Read(), ExitStamp::State::kSet);
}

}  // namespace
}  // namespace paramo
