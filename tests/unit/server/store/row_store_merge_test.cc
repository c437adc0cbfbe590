// Merges, and the disk space and memory that a store takes.
#include <atomic>
#include <functional>

#include "server/store/runs/merger.h"
#include "tests/unit/server/store/run_test_util.h"

namespace paramo {
namespace {

constexpr size_t kMergeRows = 2000;
constexpr uint64_t kMergeBytes = kMergeRows * kTestRecordBytes;
// RocksDB's files of run lists and states take about a kilobyte each.
constexpr uint64_t kEntryFileBytes = 64 << 10;

class RowStoreMerge : public testing::Test {
 protected:
  // Writes keys [0, rows) of table 1 `times` times, each as a run.
  void Overwrite(ShardId shard, size_t rows, int times) {
    for (int i = 0; i < times; ++i) {
      ASSERT_TRUE(store_
                      ->Ingest({WithColdUse(
                          MakeFlush(1, shard, 0, rows, ++lsn_), rows)})
                      .ok());
    }
  }
  size_t RunsOf(ShardId shard) const {
    return store_->Runs(1, shard)->runs.size();
  }
  // Calls `action` after a merge has chosen its inputs and before it commits.
  void MergeAround(const std::function<absl::Status()>& action) {
    const auto merged = store_->MergeSome({.may_write = [&](uint64_t) {
      EXPECT_EQ(action(), absl::OkStatus());
      return true;
    }});
    ASSERT_TRUE(merged.value_or(false)) << merged.status();
  }
  void Reopen() {
    store_.reset();
    store_ = MustOpen(dir_.path());
  }

  TempDir dir_;
  std::unique_ptr<RowStore> store_ = MustOpen(dir_.path());
  Lsn lsn_ = 0;
};

TEST_F(RowStoreMerge, KeepsTheDiskWithinTwiceTheLiveRows) {
  SCOPED_TRACE(absl::StrCat("seed ", StoreTestSeed()));
  BitGen random(StoreTestSeed());
  for (ShardId shard = 0; shard < 4; ++shard) Overwrite(shard, kMergeRows, 1);
  for (int round = 0; round < 40; ++round) {
    FlushBatch batch;
    for (ShardId shard = 0; shard < 4; ++shard) {
      const size_t rows = size_t{100} << shard;
      batch.push_back(WithColdUse(
          MakeFlush(1, shard, random.Below(kMergeRows - rows), rows, ++lsn_),
          kMergeRows));
    }
    ASSERT_TRUE(store_->Ingest(batch).ok());
    ASSERT_EQ(MergeUntilDone(*store_), absl::OkStatus());
    ASSERT_TRUE(ShrinksTo(dir_.path(), 4 * kMergeBytes * 9 / 4)) << round;
  }
  EXPECT_EQ(store_->merge_debt(), 0);
}

TEST_F(RowStoreMerge, AFullSweepDeletesTheOlderFilesWithoutAMerge) {
  Overwrite(0, kMergeRows, 3);
  ASSERT_TRUE(
      store_->Ingest({AsFullSweep(*store_, MakeFlush(1, 0, 5, 10, 9))}).ok());
  EXPECT_EQ(ReadShard(*store_, 1, 0).size(), 10U);
  EXPECT_TRUE(ShrinksTo(dir_.path(), kEntryFileBytes));
}

TEST_F(RowStoreMerge, MovesLiveRunsOutOfAMostlyObsoleteFile) {
  ASSERT_TRUE(store_
                  ->Ingest({WithColdUse(MakeFlush(1, 0, 0, 10, 1), 10),
                            MakeFlush(2, 0, 0, kMergeRows, 1)})
                  .ok());
  ASSERT_TRUE(store_->DropTable(2).ok());
  EXPECT_FALSE(
      store_->MergeSome({.waste_bytes = 2 * kMergeBytes, .may_write = nullptr})
          .value());
  EXPECT_GT(SstBytes(dir_.path()), kMergeBytes);
  ASSERT_EQ(MergeUntilDone(*store_), absl::OkStatus());
  EXPECT_TRUE(ShrinksTo(dir_.path(), kEntryFileBytes));
  EXPECT_EQ(ReadShard(*store_, 1, 0).size(), 10U);
}

TEST_F(RowStoreMerge, KeepsTombstonesWhileOlderRunsExist) {
  Overwrite(0, kMergeRows, 1);
  for (Key key = 0; key < 12; ++key) {
    ShardFlush flush;
    flush.AddRow(1, TombstoneOf(key, ++lsn_));
    ASSERT_TRUE(store_->Ingest({flush}).ok());
  }
  ASSERT_EQ(MergeUntilDone(*store_), absl::OkStatus());
  EXPECT_EQ(RunsOf(0), 2U);
  EXPECT_EQ(ReadShard(*store_, 1, 0).size(), kMergeRows - 12);

  store_->SetUse(1, 0, {.live_bytes = 0, .resident = false});
  ASSERT_EQ(MergeUntilDone(*store_), absl::OkStatus());
  EXPECT_EQ(store_->Stats().records, kMergeRows - 12);
  Reopen();
  EXPECT_EQ(store_->Runs(1, 0)->newest_lsn, lsn_);
}

TEST_F(RowStoreMerge, PinnedRunsStayReadableUntilReleased) {
  Overwrite(0, kMergeRows, 3);
  std::shared_ptr<const RunSet> pinned = store_->Runs(1, 0);
  ASSERT_EQ(MergeUntilDone(*store_), absl::OkStatus());
  ASSERT_TRUE(store_->DropShard(0).ok());
  Key key = 0;
  EXPECT_EQ(store_->ScanRuns(*pinned,
                             [&](absl::string_view record) {
                               EXPECT_EQ(record, MakeRecord(key++, 3));
                               return absl::OkStatus();
                             }),
            absl::OkStatus());
  EXPECT_EQ(key, kMergeRows);
  pinned.reset();
  ASSERT_EQ(MergeUntilDone(*store_), absl::OkStatus());
  EXPECT_TRUE(ShrinksTo(dir_.path(), kEntryFileBytes));
}

TEST_F(RowStoreMerge, StagedRowsAreInvisibleAndDeletedIfAbandoned) {
  for (const bool reopens : {false, true}) {
    RowStore::Staged staged;
    ASSERT_TRUE(store_->Stage(MakeFlush(1, 0, 0, kMergeRows, 1), staged).ok());
    ASSERT_EQ(MergeUntilDone(*store_), absl::OkStatus());
    EXPECT_GT(SstBytes(dir_.path()), kMergeBytes);
    EXPECT_TRUE(ReadShard(*store_, 1, 0).empty());
    if (reopens) {
      Reopen();
    } else {
      staged.clear();
    }
    ASSERT_EQ(MergeUntilDone(*store_), absl::OkStatus());
    EXPECT_TRUE(ShrinksTo(dir_.path(), kEntryFileBytes));
    EXPECT_TRUE(ReadShard(*store_, 1, 0).empty());
  }
}

TEST_F(RowStoreMerge, RowsIngestedDuringAMergeOverrideItsResult) {
  Overwrite(0, 100, 4);
  MergeAround([&] { return store_->Ingest({MakeFlush(1, 0, 7, 1, 50)}); });
  EXPECT_EQ(RunsOf(0), 2U);
  Reopen();
  EXPECT_EQ(ReadShard(*store_, 1, 0)[7], MakeRecord(7, 50));
}

TEST_F(RowStoreMerge, DoesNotRestoreRowsThatWereRemovedMeanwhile) {
  const std::function<absl::Status()> removals[] = {
      [&] { return store_->DropTable(1); },
      [&] { return store_->DropShard(0); },
      [&] {
        return store_->Ingest(
            {AsFullSweep(*store_, MakeFlush(1, 0, 500, 1, ++lsn_))});
      },
      [&] {
        RowStore::Staged staged;
        PARAMO_RETURN_IF_ERROR(
            store_->Stage(MakeFlush(1, 0, 500, 1, ++lsn_), staged));
        return store_->ReplaceShard(0, staged, "state");
      }};
  for (const auto& remove : removals) {
    Overwrite(0, 100, 4);
    MergeAround(remove);
    EXPECT_EQ(LookUpRow(*store_, 1, 0, 7).value(), "");
    Reopen();
    EXPECT_FALSE(ReadShard(*store_, 1, 0).contains(7));
  }
}

TEST_F(RowStoreMerge, ACancelledMergeChangesNothingAndIsRepeated) {
  Overwrite(0, 100, 4);
  const std::atomic<bool> cancelled{true};
  EXPECT_TRUE(absl::IsCancelled(
      store_->MergeSome({.may_write = nullptr, .cancelled = &cancelled})
          .status()));
  EXPECT_EQ(RunsOf(0), 4U);
  ASSERT_EQ(MergeUntilDone(*store_), absl::OkStatus());
  EXPECT_EQ(RunsOf(0), 1U);
}

TEST_F(RowStoreMerge, AMergeThatDoesNotFitTheDiskHoldsUpNoSmallerOne) {
  Overwrite(0, kMergeRows, 5);
  Overwrite(1, 100, 4);
  const auto little_room = [](uint64_t bytes) { return bytes < kMergeBytes; };
  EXPECT_TRUE(absl::IsResourceExhausted(
      MergeUntilDone(*store_, {.may_write = little_room})));
  EXPECT_EQ(RunsOf(0), 5U);
  EXPECT_EQ(RunsOf(1), 1U);
}

TEST_F(RowStoreMerge, AMergeTakesNoSpaceOfAFullDisk) {
  Overwrite(0, 100, 4);
  const auto fill_disk = [&](uint64_t) {
    store_->SetDiskFull(true);
    return true;
  };
  EXPECT_TRUE(absl::IsResourceExhausted(
      store_->MergeSome({.may_write = fill_disk}).status()));
  EXPECT_EQ(MergeUntilDone(*store_), absl::OkStatus());
  EXPECT_EQ(RunsOf(0), 4U);
  EXPECT_TRUE(std::filesystem::is_empty(dir_.path() + "/rows.ingest"));
  store_->SetDiskFull(false);
  EXPECT_EQ(MergeUntilDone(*store_), absl::OkStatus());
  EXPECT_EQ(RunsOf(0), 1U);
}

TEST_F(RowStoreMerge, MergerPaysOffTheDebtInTheBackground) {
  Overwrite(0, 10, 30);
  EXPECT_GT(store_->merge_debt(), 0);
  const Merger merger(*store_, /*may_write=*/nullptr);
  EXPECT_TRUE(WaitUntil([&] { return RunsOf(0) == 1; }));
  EXPECT_EQ(store_->merge_debt(), 0);
}

TEST_F(RowStoreMerge, MergerCompactsLittleWasteOnlyWhenNoFlushIsExpected) {
  ASSERT_TRUE(store_
                  ->Ingest({WithColdUse(MakeFlush(1, 0, 0, 10, 1), 10),
                            MakeFlush(2, 0, 0, kMergeRows, 1)})
                  .ok());
  ASSERT_TRUE(store_->DropTable(2).ok());
  std::atomic<bool> expects_flush = true;
  std::atomic<int> polls = 0;
  const Merger merger(*store_, /*may_write=*/nullptr, /*on_failure=*/nullptr,
                      [&] {
                        ++polls;
                        return expects_flush.load();
                      });
  // One of the two threads has then asked, looked for merges and asked again.
  ASSERT_TRUE(WaitUntil([&] { return polls >= 3; }));
  EXPECT_EQ(store_->Stats().bytes_merged, 0U);
  expects_flush = false;
  EXPECT_TRUE(ShrinksTo(dir_.path(), kEntryFileBytes));
}

// 200,000 keys need 250 KB of filters at the usual 10 bits per key.
TEST(RowStoreIndex, StaysWithinItsBudgetAndFindsEveryRow) {
  const RowStoreOptions kOptions = {.index_bytes_max = 100'000};
  constexpr Key kKeys = 200'000;
  const TempDir dir;
  auto store = MustOpen(dir.path(), kOptions);
  for (Key first = 0; first < 10; ++first) {
    ShardFlush flush;
    for (Key key = first; key < kKeys; key += 10) {
      flush.AddRow(1, MakeRecord(2 * key, 1, 32));
    }
    ASSERT_TRUE(store->Ingest({flush}).ok());
    ASSERT_LE(store->Stats().index_bytes, kOptions.index_bytes_max);
  }
  for (const bool reopens : {false, true}) {
    if (reopens) {
      store.reset();
      store = MustOpen(dir.path(), kOptions);
      ASSERT_TRUE(store->LoadTable(1, 0, IgnoreLoaded).ok());
    }
    EXPECT_LE(store->Stats().index_bytes, kOptions.index_bytes_max);
    std::vector<Key> keys(2 * kKeys);
    for (Key key = 0; key < 2 * kKeys; ++key) keys[key] = key;
    const auto records = LookUpRows(*store, *store->Runs(1, 0), keys).value();
    for (Key key = 0; key < 2 * kKeys; ++key) {
      ASSERT_EQ(records[key], key % 2 == 0 ? MakeRecord(key, 1, 32) : "");
    }
  }
}

TEST_F(RowStoreMerge, DoesNotRelyOnSpaceThatAnotherWriterHasClaimed) {
  Overwrite(0, kMergeRows, 3);
  const RowStore::MergeLimits limits = {
      .may_write = [](uint64_t bytes) { return bytes <= 4 * kMergeBytes; }};
  SpaceClaims::Claim other(store_->space_claims());
  other.Add(2 * kMergeBytes);
  EXPECT_TRUE(absl::IsResourceExhausted(store_->MergeSome(limits).status()));
  other.Release(kMergeBytes);
  EXPECT_TRUE(store_->MergeSome(limits).value());
  EXPECT_EQ(store_->space_claims().total(), kMergeBytes);
}

// Erasing rows would otherwise never end during training.
TEST_F(RowStoreMerge, ARewriteOutlastsASweepThatReplacesTheOldestRun) {
  Overwrite(0, 100, 3);
  const auto sweep = [&](uint64_t) {
    ShardFlush flush = MakeFlush(1, 0, 7, 1, 50);
    flush.tables.push_back({1, {}, store_->Runs(1, 0)->runs[0].sequence});
    return store_->Ingest({flush}).ok();
  };
  const auto all = [](TableShardId, const paramo::Run&) { return true; };
  ASSERT_TRUE(store_->Rewrite(all, {.may_write = sweep}).value());
  EXPECT_EQ(RunsOf(0), 2U);
  EXPECT_EQ(ReadShard(*store_, 1, 0)[6], MakeRecord(6, 3));
  EXPECT_EQ(ReadShard(*store_, 1, 0)[7], MakeRecord(7, 50));
}

}  // namespace
}  // namespace paramo
