// What a kill leaves in the log's buffer, and what a recovery makes of it.
#include "server/log/buffer.h"

#include <atomic>
#include <cstring>
#include <thread>

#include "tests/unit/server/log/log_test_util.h"

namespace paramo {
namespace {

class LogBufferTest : public LogTest {
 protected:
  // What a process finds that starts after this one was killed now.
  std::unique_ptr<LogRecovery> AfterKill() {
    auto recovery = Recover(disk_, "boot-1");
    EXPECT_TRUE(recovery.ok()) << recovery.status();
    return *std::move(recovery);
  }
  // As a kill leaves it.
  static void Copy(const MemoryDisk& from, MemoryDisk& to) {
    for (const std::string& name : from.Names()) to.Put(name, from.Bytes(name));
    from.CopySharedTo(to);
  }
  LogOptions WithRoomForMuch() {
    LogOptions options = Options(disk_);
    options.kept_bytes = kLogKeptBytes;
    options.segment_bytes = kLogSegmentBytesMin;
    return options;
  }
  // It is being written until disk_.Go().
  void HoldSecondRecord(Log& log, ShardEnd& shard) {
    AppendAlone(log, shard);
    disk_.Hold();
    ASSERT_TRUE(shard.Append(log, 40, Durability::kSynced).ok());
    disk_.WaitForHeld();
  }
  static void ExpectWhole(const LogRecovery& recovery, const ShardEnd& shard) {
    const LogShardRecords& records = recovery.Shard(shard.shard());
    EXPECT_TRUE(records.damage.ok()) << records.damage;
    EXPECT_EQ(LsnsOf(records), Range(1, shard.lsn));
    EXPECT_EQ(records.last_crc, shard.crc);
  }
};

TEST_F(LogBufferTest, WhatIsNotWrittenYetOutlivesTheProcess) {
  auto log = Start();
  ShardEnd a(0);
  ShardEnd b(1);
  disk_.Hold();
  for (int i = 0; i < 50; ++i) {
    ASSERT_TRUE(a.Append(*log, 100).ok());
    // The large ones are copied without the lock.
    ASSERT_TRUE(b.Append(*log, i % 10 == 0 ? 140'000 : 5'000).ok());
  }
  EXPECT_EQ(a.kept, 50u);
  EXPECT_EQ(b.kept, 50u);
  EXPECT_EQ(listener_->written(0), 0u);
  auto recovery = AfterKill();
  EXPECT_TRUE(recovery->corruptions().empty());
  ExpectWhole(*recovery, a);
  ExpectWhole(*recovery, b);
  disk_.Go();
}

// A large record is copied without the lock; meanwhile the writer takes its
// batch, and others fill the next one.
TEST_F(LogBufferTest, NothingIsKeptBehindWhatIsStillCopied) {
  constexpr size_t kSize = size_t{32} << 20;
  auto log = Start(WithRoomForMuch());
  ShardEnd large(0);
  ShardEnd shard(1);
  AppendAlone(*log, shard, kLogSegmentBytesMin);
  shard.kept = 0;
  disk_.HoldSyncs();  // the next batch waits for one: it begins a segment
  std::thread copies([&] { EXPECT_TRUE(large.Append(*log, kSize).ok()); });
  while (log->Stats().buffered_bytes < kSize) std::this_thread::yield();
  // No more than the buffer has room for.
  while (shard.kept == 0 && shard.lsn < 200'000) {
    EXPECT_TRUE(shard.Append(*log, 0).ok());
  }
  auto recovery = AfterKill();
  EXPECT_TRUE(recovery->DamageOf(1).ok()) << recovery->DamageOf(1);
  EXPECT_GE(recovery->Shard(1).last_lsn, shard.kept);
  copies.join();
  disk_.Go();
}

TEST_F(LogBufferTest, RecordsThatAreCopiedAtOnceNeedNoWrite) {
  LogOptions options = Options(disk_);
  options.kept_bytes = kLogKeptBytes;
  auto log = Start(options);
  disk_.Hold();
  std::vector<ShardEnd> shards = {ShardEnd(0), ShardEnd(1), ShardEnd(2)};
  std::vector<std::jthread> threads;
  for (ShardEnd& shard : shards) {
    threads.emplace_back([&log, &shard] {
      for (int i = 0; i < 30; ++i) {
        EXPECT_TRUE(shard.Append(*log, i % 3 == 0 ? 100 : 600'000).ok());
        EXPECT_EQ(shard.kept, shard.lsn);
      }
    });
  }
  threads.clear();
  auto recovery = AfterKill();
  for (const ShardEnd& shard : shards) ExpectWhole(*recovery, shard);
  disk_.Go();
}

TEST_F(LogBufferTest, WhatCameDuringACopyIsKeptBeforeWhatComesBehindIt) {
  constexpr size_t kSize = size_t{12} << 20;  // asks for no sync
  auto log = Start(WithRoomForMuch());
  ShardEnd large(0);
  ShardEnd shard(1);
  AppendAlone(*log, shard);
  const size_t syncs = disk_.syncs();
  disk_.HoldSyncs();  // what comes behind the large one waits for one, to roll
  std::atomic<bool> copied{false};
  std::thread copies([&] {
    EXPECT_TRUE(large.Append(*log, kSize).ok());
    copied = true;
  });
  // Its copy has begun; by now it may be written too.
  while (!copied && log->Stats().buffered_bytes < kSize) {
    std::this_thread::yield();
  }
  while (!copied) EXPECT_TRUE(shard.Append(*log, 0).ok());
  copies.join();
  // Until the writer has that, or all was in one batch and is written: what
  // comes next is to be in another.
  while (disk_.syncs() == syncs && (listener_->written(1) < shard.lsn ||
                                    listener_->written(0) < large.lsn)) {
    std::this_thread::yield();
  }
  EXPECT_TRUE(shard.Append(*log).ok());
  EXPECT_EQ(shard.kept, shard.lsn);
  disk_.WaitForSync(syncs + 1);
  auto recovery = AfterKill();
  EXPECT_TRUE(recovery->DamageOf(1).ok()) << recovery->DamageOf(1);
  EXPECT_GE(recovery->Shard(1).last_lsn, shard.kept);
  disk_.Go();
}

TEST_F(LogBufferTest, WhatASegmentHasIsNotTakenTwice) {
  auto log = Start();
  ShardEnd shard(0);
  HoldSecondRecord(*log, shard);
  ASSERT_TRUE(shard.Append(*log).ok());
  ASSERT_TRUE(shard.Append(*log).ok());
  // Of the batch that is being written the segment gets the first byte, the
  // second, ..., all.
  const std::string name = disk_.Names().back();
  const std::string before = disk_.Bytes(name);
  MemoryDisk killed;
  disk_.CopySharedTo(killed);
  disk_.Go();
  ASSERT_TRUE(listener_->WaitWritten(0, 2));
  const std::string after = disk_.Bytes(name);
  for (size_t size = before.size();
       size <= before.size() + sizeof(BatchHeader) + sizeof(RecordHeader) + 40;
       ++size) {
    SCOPED_TRACE(size);
    killed.Put(name, after.substr(0, size));
    auto recovery = Recover(killed, "boot-1");
    ASSERT_TRUE(recovery.ok()) << recovery.status();
    EXPECT_TRUE((*recovery)->corruptions().empty());
    ExpectWhole(**recovery, shard);
  }
}

// Of a batch that it had no room for the segment may have more than it has,
// which nobody was told.
TEST_F(LogBufferTest, WhatASegmentHasOfALargerBatchIsNotTakenTwice) {
  auto log = Start();
  ShardEnd shard(0);
  HoldSecondRecord(*log, shard);
  const size_t size = kLogBlockBytes - sizeof(RecordHeader);
  for (int i = 0; i < 12; ++i) ASSERT_TRUE(shard.Append(*log, size).ok());
  ASSERT_LT(shard.kept, shard.lsn - 2);
  const std::string name = disk_.Names().back();
  disk_.HoldNext();  // the larger batch
  MemoryDisk killed;
  disk_.CopySharedTo(killed);
  disk_.Go();
  ASSERT_TRUE(listener_->WaitWritten(0, shard.lsn));
  const std::string after = disk_.Bytes(name);
  for (Lsn torn = 3; torn <= shard.lsn; ++torn) {
    SCOPED_TRACE(torn);
    killed.Put(
        name, after.substr(
                  0, after.size() - (shard.lsn - torn) * kLogBlockBytes - 100));
    auto recovery = Recover(killed, "boot-1");
    ASSERT_TRUE(recovery.ok()) << recovery.status();
    EXPECT_TRUE((*recovery)->corruptions().empty());
    const LogShardRecords& records = (*recovery)->Shard(0);
    EXPECT_TRUE(records.damage.ok()) << records.damage;
    EXPECT_EQ(LsnsOf(records), Range(1, shard.kept));
  }
}

TEST_F(LogBufferTest, ARecoveryThatIsKilledIsMadeAgain) {
  auto log = Start();
  ShardEnd shard(0);
  disk_.Hold();
  for (int i = 0; i < 5; ++i) ASSERT_TRUE(shard.Append(*log).ok());
  MemoryDisk killed;
  Copy(disk_, killed);
  MemoryDisk first;
  Copy(killed, first);
  ASSERT_TRUE(Log::Open(Options(first)).ok());
  // The leftover has its segment; the buffer was not told yet.
  ASSERT_EQ(first.Names().size(), 3u);
  first.Erase(first.Names().back());
  killed.CopySharedTo(first);
  auto recovery = Recover(first, "boot-1");
  ASSERT_TRUE(recovery.ok()) << recovery.status();
  ExpectWhole(**recovery, shard);
  disk_.Go();
}

TEST_F(LogBufferTest, APowerLossLeavesNothingOfIt) {
  auto log = Start();
  ShardEnd shard(0);
  AppendAlone(*log, shard, 40, Durability::kSynced);
  disk_.Hold();
  ASSERT_TRUE(shard.Append(*log).ok());
  auto recovery = *Recover(disk_, "boot-2");
  EXPECT_TRUE(recovery->corruptions().empty());
  EXPECT_EQ(recovery->Shard(0).last_lsn, 1u);
  disk_.Go();
}

TEST_F(LogBufferTest, ABufferThatIsGoneIsMissed) {
  {
    auto log = Start();
    ShardEnd shard(0);
    AppendAlone(*log, shard);
    disk_.EraseShared();
    auto recovery = AfterKill();
    ASSERT_EQ(recovery->corruptions().size(), 1u);
    EXPECT_FALSE(recovery->DamageOf(0).ok());
    // And still when a recovery has made a new one and was killed then.
    ASSERT_TRUE(
        LogBuffer::Open(disk_, "log", 8 * kLogBlockBytes, "boot-1").ok());
    recovery = AfterKill();
    EXPECT_FALSE(recovery->DamageOf(0).ok());
    EXPECT_EQ(recovery->Shard(0).last_lsn, 1u);
  }
  // After an orderly stop nothing was in it.
  disk_.EraseShared();
  EXPECT_TRUE(AfterKill()->corruptions().empty());
}

TEST_F(LogBufferTest, AnOlderBufferDoesNotCutTheNewestSegment) {
  ShardEnd shard(0);
  AppendAlone(*Start(), shard);
  MemoryDisk restored;
  disk_.CopySharedTo(restored);
  auto log = Start();
  AppendAlone(*log, shard, 40, Durability::kSynced);
  AppendAlone(*log, shard, 40, Durability::kSynced);
  for (const auto& name : disk_.Names()) restored.Put(name, disk_.Bytes(name));
  const auto recovery = Recover(restored, "boot-1").value();
  EXPECT_FALSE(recovery->DamageOf(0).ok());
  EXPECT_EQ(recovery->Shard(0).last_lsn, 3u);
}

TEST_F(LogBufferTest, AFlippedBitIsReportedOrHarmless) {
  LogOptions options = Options(disk_);
  options.kept_bytes = 2 * kLogBlockBytes;
  auto log = Start(options);
  ShardEnd shard(0);
  HoldSecondRecord(*log, shard);
  EXPECT_TRUE(shard.Append(*log).ok());
  EXPECT_EQ(shard.kept, shard.lsn);
  const size_t size = kLogPageBytes + options.kept_bytes;
  const LogMemory original = *disk_.MapShared("log", kLogBufferName, size);
  for (size_t at = 0; at + 8 <= size; at += 8) {
    uint64_t word = 0;
    std::memcpy(&word, &original.bytes[at], sizeof(word));
    // Every fifth bit of the words in use.
    for (size_t bit = at % 5; word != 0 && bit < 64; bit += 5) {
      SCOPED_TRACE(at * 8 + bit);
      MemoryDisk killed;
      Copy(disk_, killed);
      killed.MapShared("log", kLogBufferName, size)->bytes[at + bit / 8] ^=
          1 << (bit % 8);
      const auto recovery = Recover(killed, "boot-1").value();
      if (recovery->DamageOf(0).ok()) ExpectWhole(*recovery, shard);
    }
  }
  disk_.Go();
}

// The next process finds everything, in pages that will never be written.
TEST_F(LogBufferTest, Rule4_1_ALogWhoseSyncFailedIsDamaged) {
  auto log = Start();
  ShardEnd shard(0);
  AppendAlone(*log, shard, 40, Durability::kSynced);
  disk_.FailSyncs();
  ASSERT_TRUE(shard.Append(*log, 40, Durability::kSynced).ok());
  ASSERT_TRUE(listener_->WaitFailed());
  EXPECT_FALSE(log->Stop().ok());
  MemoryDisk next;  // whose syncs do not fail any more
  Copy(disk_, next);
  auto recovery = Recover(next, "boot-1");
  ASSERT_TRUE(recovery.ok()) << recovery.status();
  EXPECT_EQ((*recovery)->corruptions().size(), 1u);
  EXPECT_FALSE((*recovery)->DamageOf(0).ok());
  EXPECT_EQ((*recovery)->Shard(0).last_lsn, 2u);
}

TEST_F(LogBufferTest, RecordsBeyondItWaitUntilTheyAreWritten) {
  auto log = Start();
  ShardEnd shard(0);
  disk_.Hold();
  const size_t size = kLogBlockBytes - sizeof(RecordHeader);
  while (shard.kept == shard.lsn) ASSERT_TRUE(shard.Append(*log, size).ok());
  const Lsn kept = shard.kept;
  EXPECT_GE(kept, 6u);  // of eight blocks
  // Nothing counts behind what does not.
  ASSERT_TRUE(shard.Append(*log).ok());
  EXPECT_EQ(shard.kept, kept);
  EXPECT_EQ(AfterKill()->Shard(0).last_lsn, kept);
  disk_.Go();
  ASSERT_TRUE(listener_->WaitWritten(0, shard.lsn));
  // There is room again.
  AppendAlone(*log, shard);
  ASSERT_TRUE(shard.Append(*log).ok());
  EXPECT_EQ(shard.kept, shard.lsn);
}

TEST_F(LogBufferTest, WithoutOneEveryRecordWaits) {
  disk_.RefuseShared(true);
  auto log = Start();
  ShardEnd shard(0);
  AppendAlone(*log, shard);
  EXPECT_EQ(shard.kept, 0u);
}

TEST_F(LogBufferTest, NothingBeginsWithoutABufferThatIsThere) {
  auto log = Start();
  ShardEnd shard(0);
  HoldSecondRecord(*log, shard);
  MemoryDisk next;
  Copy(disk_, next);
  next.RefuseShared(true);
  const absl::Status refused = Log::Open(Options(next)).status();
  EXPECT_EQ(refused.code(), absl::StatusCode::kResourceExhausted);
  EXPECT_THAT(refused.message(), testing::HasSubstr("log/buffer may have"));
  next.RefuseShared(false);
  auto recovery = Recover(next, "boot-1");
  ASSERT_TRUE(recovery.ok()) << recovery.status();
  ExpectWhole(**recovery, shard);
  disk_.Go();
}

TEST_F(LogBufferTest, WhatCouldNotBeWrittenWaitsForTheNextProcess) {
  auto log = Start();
  ShardEnd shard(0);
  AppendAlone(*log, shard);
  disk_.set_capacity(disk_.Bytes(disk_.Names()[0]).size() + 100);
  for (int i = 0; i < 5; ++i) ASSERT_TRUE(shard.Append(*log, 500).ok());
  EXPECT_GT(shard.kept, 1u);
  EXPECT_FALSE(log->Stop().ok());
  auto recovery = AfterKill();
  EXPECT_TRUE(recovery->corruptions().empty());
  EXPECT_GE(recovery->Shard(0).last_lsn, shard.kept);
}

TEST_F(LogBufferTest, ReadWaitsForARecordThatIsNotWritten) {
  auto log = Start();
  ShardEnd shard(0);
  for (int i = 0; i < 3; ++i) ASSERT_TRUE(shard.Append(*log).ok());
  auto records = log->Read(0, 3, 1000);
  ASSERT_TRUE(records.ok()) << records.status();
  EXPECT_EQ(LsnsOf(*records), Range(3, 3));
}

}  // namespace
}  // namespace paramo
