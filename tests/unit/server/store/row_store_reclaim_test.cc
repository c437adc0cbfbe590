// Giving disk space back: on a full disk, and while a scan is open.
#include <map>

#include "tests/unit/server/store/run_test_util.h"

namespace paramo {
namespace {

class RowStoreReclaim : public testing::Test {
 protected:
  static constexpr size_t kRunRows = 1000;
  static constexpr uint64_t kRunBytes = kRunRows * kTestRecordBytes;

  void SetUp() override { store_->SetDiskFull(true); }

  // Eight files with a run of table 1 each, and a ninth that deletes all keys
  // but the multiples of 4.
  void StoreAndDeleteMost() {
    ShardFlush deletes;
    for (Key first = 0; first < 8 * kRunRows; first += kRunRows) {
      ASSERT_TRUE(store_->Ingest({MakeFlush(1, 0, first, kRunRows, 1)}).ok());
    }
    for (Key key = 0; key < 8 * kRunRows; ++key) {
      if (key % 4 != 0) deletes.AddRow(1, TombstoneOf(key, 2));
    }
    ASSERT_TRUE(store_->Ingest({WithColdUse(deletes, 2 * kRunRows)}).ok());
  }

  bool ReclaimWithin(uint64_t room_bytes) {
    const auto fits = [=](uint64_t bytes) { return bytes <= room_bytes; };
    return store_->Reclaim({.may_write = fits}).value();
  }

  TempDir dir_;
  std::unique_ptr<RowStore> store_ = MustOpen(dir_.path());
};

TEST_F(RowStoreReclaim, NeedsRoomOnlyForWhatRemainsOfOneFile) {
  StoreAndDeleteMost();
  const auto rows = ReadShard(*store_, 1, 0);
  EXPECT_FALSE(ReclaimWithin(kRunBytes / 5));
  EXPECT_TRUE(ReclaimWithin(kRunBytes / 3));
  EXPECT_EQ(store_->Stats().records, 2 * kRunRows);  // no tombstone is left
  EXPECT_TRUE(ShrinksTo(dir_.path(), 3 * kRunBytes));
  EXPECT_FALSE(ReclaimWithin(kRunBytes));
  store_.reset();
  store_ = MustOpen(dir_.path());
  EXPECT_TRUE(ReadShard(*store_, 1, 0) == rows);
}

// Moves put several runs of one table shard into one file, and the changing
// room leaves older files unpruned.
TEST_F(RowStoreReclaim, ChangesNothingThatAReaderSees) {
  SCOPED_TRACE(absl::StrCat("seed ", StoreTestSeed()));
  BitGen random(StoreTestSeed());
  std::map<Key, std::string> model;
  for (Lsn lsn = 1; lsn <= 60; ++lsn) {
    ShardFlush flush;
    const bool deletes = random.Below(2) == 0;
    const Key first = random.Below(400);
    for (Key key = first; key < first + 200; ++key) {
      flush.AddRow(1, deletes ? TombstoneOf(key, lsn) : MakeRecord(key, lsn));
      model[key] = MakeRecord(key, lsn);
      if (deletes) model.erase(key);
    }
    flush.tables.push_back(
        {.table = 1, .use = {.live_bytes = model.size() * kTestRecordBytes}});
    // Table 2 shares the file, and leaves it mostly obsolete.
    ASSERT_TRUE(store_->Ingest({flush, MakeFlush(2, 0, 0, 500, lsn)}).ok());
    ASSERT_TRUE(store_->DropTable(2).ok());
    if (random.Below(4) == 0) {
      ASSERT_EQ(MergeUntilDone(*store_), absl::OkStatus());
    }
    if (random.Below(3) == 0) ReclaimWithin(random.Below(40'000));
    ASSERT_TRUE(ReadShard(*store_, 1, 0) == model) << "lsn " << lsn;
  }
}

TEST_F(RowStoreReclaim, AnOpenScanKeepsNoFileOfAnotherTable) {
  ASSERT_TRUE(store_->Ingest({MakeFlush(1, 0, 0, 8 * kRunRows, 1)}).ok());
  ASSERT_TRUE(store_->Ingest({MakeFlush(2, 0, 0, 8 * kRunRows, 1)}).ok());
  RunCursor scan(store_->pages(), store_->Runs(1, 0)->runs);
  ASSERT_EQ(scan.Next().value(), MakeRecord(0, 1));
  ASSERT_TRUE(store_->DropTable(2).ok());
  EXPECT_TRUE(ShrinksTo(dir_.path(), 9 * kRunBytes));
  // It does keep its own.
  ASSERT_TRUE(store_->DropTable(1).ok());
  for (Key key = 1; key < 8 * kRunRows; ++key) {
    ASSERT_EQ(scan.Next().value(), MakeRecord(key, 1));
  }
}

}  // namespace
}  // namespace paramo
