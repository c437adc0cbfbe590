// What the disk can do to a row store, and that it is noticed.
#include <functional>
#include <optional>
#include <vector>

#include <gmock/gmock.h>
#include <rocksdb/convenience.h>
#include <rocksdb/db.h>

#include "server/store/disk/scrubber.h"
#include "server/store/row_fetch.h"
#include "server/store/row_store.h"
#include "tests/unit/server/store/run_test_util.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;

std::vector<std::string> FilesWith(const std::string& dir,
                                   const std::string& part) {
  std::vector<std::string> paths;
  for (const auto& entry : std::filesystem::directory_iterator(dir)) {
    if (entry.path().filename().string().find(part) != std::string::npos) {
      paths.push_back(entry.path().string());
    }
  }
  return paths;
}

class RowStoreDamage : public ::testing::Test {
 protected:
  void SetUp() override {
    auto store = MustOpen(dir_.path());
    ASSERT_TRUE(store->Ingest({MakeFlush(1, 0, 0, 2000, 1, "state")}).ok());
  }
  std::string rows_dir() const { return dir_.path() + "/rows"; }
  // The file of the rows is the larger one of the two.
  std::string RowsFile() const {
    std::string largest;
    for (const std::string& path : FilesWith(rows_dir(), ".sst")) {
      if (largest.empty() || std::filesystem::file_size(path) >
                                 std::filesystem::file_size(largest)) {
        largest = path;
      }
    }
    return largest;
  }
  void FlipABitInTheRows() const {
    std::string bytes = ReadWholeFile(RowsFile());
    bytes[bytes.size() / 2] ^= 1;
    // In place, because an open store keeps the file open.
    std::fstream(RowsFile(), std::ios::binary | std::ios::in | std::ios::out)
        << bytes;
  }
  // Changes the closed database through RocksDB, so all checksums are right.
  void Forge(const std::function<rocksdb::Status(
                 rocksdb::DB&, rocksdb::ColumnFamilyHandle* pages,
                 rocksdb::ColumnFamilyHandle* entries)>& change) const {
    rocksdb::ColumnFamilyOptions pages;
    pages.num_levels = 2;
    pages.disable_auto_compactions = true;
    rocksdb::DB* db = nullptr;
    std::vector<rocksdb::ColumnFamilyHandle*> handles;
    ASSERT_TRUE(
        rocksdb::DB::Open(rocksdb::DBOptions(), rows_dir(),
                          {{"default", {}}, {"pages", pages}, {"state", {}}},
                          &handles, &db)
            .ok());
    EXPECT_TRUE(change(*db, handles[1], handles[2]).ok());
    for (auto* handle : handles) db->DestroyColumnFamilyHandle(handle);
    delete db;
  }
  absl::Status OpenStatus() const {
    return RowStore::Open(dir_.path(), RowStoreOptions()).status();
  }

  TempDir dir_;
};

TEST_F(RowStoreDamage, FlippedBitInARowIsDataLossForItsReaders) {
  FlipABitInTheRows();
  auto store = MustOpen(dir_.path());
  EXPECT_TRUE(absl::IsDataLoss(store->ScanShard(1, 0, IgnoreRecord)));
  EXPECT_TRUE(absl::IsDataLoss(store->LoadTable(1, 0, IgnoreLoaded)));
}

TEST_F(RowStoreDamage, AFlippedBitCostsAFetchTheRowsOfItsPage) {
  auto store = MustOpen(dir_.path());
  ASSERT_TRUE(store->LoadTable(1, 0, IgnoreLoaded).ok());
  FlipABitInTheRows();
  ColdTables asked;
  for (Key key = 0; key < 2000; ++key) asked[1].push_back(key);
  const FetchedRows fetched = FetchRows(*store, 0, asked);
  EXPECT_EQ(fetched.failed.size(), 14u);  // of 272 bytes, in 4 KiB
  EXPECT_EQ(fetched.rows.rows.size(), 2000u - 14);
  for (const auto& [key, status] : fetched.failed) {
    EXPECT_EQ(status.code(), absl::StatusCode::kDataLoss);
    EXPECT_THAT(std::string(status.message()),
                HasSubstr("of table 1, shard 0"));
  }
  for (const RowRecord& row : fetched.rows.rows) {
    EXPECT_EQ(fetched.rows.Record(row), MakeRecord(row.key, 1));
  }
}

TEST_F(RowStoreDamage, MissingPagesAreDataLossAndNotAbsentRows) {
  auto store = MustOpen(dir_.path());
  ASSERT_TRUE(store->LoadTable(1, 0, IgnoreLoaded).ok());
  // A copy of the run list that does not keep the file alive.
  auto set = std::make_shared<RunSet>(*store->Runs(1, 0));
  set->runs[0].file = nullptr;
  ASSERT_TRUE(store->Ingest({MakeFlush(2, 0, 0, 2000, 2)}).ok());
  ASSERT_TRUE(store->DropTable(1).ok());
  EXPECT_TRUE(absl::IsDataLoss(LookUpRows(*store, *set, {7}).status()));
  for (const Key from : {0, 1000}) {
    EXPECT_TRUE(absl::IsDataLoss(
        RunCursor(store->pages(), set->runs, from).Next().status()));
  }
}

TEST_F(RowStoreDamage, ANewFileDoesNotTakeThePlaceOfALostOne) {
  Forge([](rocksdb::DB& db, auto* pages, auto*) {
    return rocksdb::DeleteFilesInRange(&db, pages, nullptr, nullptr);
  });
  auto store = MustOpen(dir_.path());
  ASSERT_TRUE(store->Ingest({MakeFlush(2, 0, 0, 2000, 2)}).ok());
  EXPECT_TRUE(absl::IsDataLoss(store->ScanShard(1, 0, IgnoreRecord)));
  EXPECT_EQ(ReadShard(*store, 2, 0).size(), 2000u);
}

TEST_F(RowStoreDamage, AMalformedRunListCostsOnlyItsTableShard) {
  Forge([](rocksdb::DB& db, auto*, auto* entries) {
    return db.Put({}, entries, RunsEntryKey({0, 0}), "garbage");
  });
  // The first store must not delete the files of the lists it did not read.
  for (int opens = 0; opens < 2; ++opens) {
    auto store = MustOpen(dir_.path());
    EXPECT_TRUE(absl::IsDataLoss(store->damage()));
    EXPECT_TRUE(absl::IsDataLoss(store->ScanShard(0, 0, IgnoreRecord)));
    EXPECT_TRUE(absl::IsDataLoss(store->Ingest({MakeFlush(2, 0, 0, 1, 2)})));
    EXPECT_TRUE(absl::IsDataLoss(store->DropTable(2)));
    EXPECT_TRUE(absl::IsDataLoss(store->MergeSome({}).status()));
    EXPECT_EQ(ReadShard(*store, 1, 0).size(), 2000u);
  }
}

TEST_F(RowStoreDamage, MergesLeaveOutADamagedRunAndContinueWithNewerOnes) {
  auto store = MustOpen(dir_.path());
  FlipABitInTheRows();
  Lsn lsn = 1;
  const auto add_runs = [&](ShardId shard) {
    for (int i = 0; i < 12; ++i) {
      const ShardFlush flush = MakeFlush(1, shard, 0, 100, ++lsn);
      ASSERT_TRUE(store->Ingest({WithColdUse(flush, 100)}).ok());
    }
  };
  add_runs(0);
  add_runs(1);
  const absl::Status status = MergeUntilDone(*store);
  EXPECT_TRUE(absl::IsDataLoss(status));
  EXPECT_THAT(store->DamagedTables(), ElementsAre(TableShardId(0, 1)));
  EXPECT_EQ(MergeUntilDone(*store), absl::OkStatus());
  EXPECT_EQ(store->Runs(1, 0)->runs.size(), 2u);
  EXPECT_EQ(store->Runs(1, 1)->runs.size(), 1u);
  EXPECT_EQ(store->merge_debt(), 0);

  add_runs(0);
  EXPECT_EQ(MergeUntilDone(*store), absl::OkStatus());
  EXPECT_EQ(store->Runs(1, 0)->runs.size(), 2u);

  // A copy of the shard repairs it, even if that has more runs.
  RowStore::Staged staged;
  for (int i = 0; i < 15; ++i) {
    ASSERT_TRUE(store->Stage(MakeFlush(1, 0, 0, 100, ++lsn), staged).ok());
  }
  ASSERT_TRUE(store->ReplaceShard(0, staged, "state").ok());
  EXPECT_EQ(MergeUntilDone(*store), absl::OkStatus());
  EXPECT_EQ(store->Runs(1, 0)->runs.size(), 1u);
  EXPECT_FALSE(store->has_damaged_runs());
}

TEST_F(RowStoreDamage, TheHandlerGetsTheFileAndChoosesTheReadersError) {
  auto store = MustOpen(dir_.path());
  std::string reported;
  store->SetDamageHandler(
      [&](ShardId, const std::string& path, const absl::Status&) {
        reported = path;
        return absl::UnavailableError("ask another replica");
      });
  FlipABitInTheRows();
  EXPECT_TRUE(absl::IsUnavailable(store->ScanShard(1, 0, IgnoreRecord)));
  EXPECT_EQ(reported, RowsFile());
}

// The open store has the footer in memory, so only a restart would notice.
TEST_F(RowStoreDamage, TheScrubFindsDamageThatNoReaderWould) {
  auto store = MustOpen(dir_.path());
  const RowScrubber scrubber(
      *store, {absl::Milliseconds(1),
               [](const absl::Status& cause) { ADD_FAILURE() << cause; }});
  for (Lsn lsn = 2; lsn < 30; ++lsn) {  // files come and go meanwhile
    const ShardFlush flush = MakeFlush(1, 1, 0, 100, lsn);
    ASSERT_TRUE(store->Ingest({AsFullSweep(*store, flush)}).ok());
  }
  EXPECT_FALSE(store->has_damaged_runs());
  std::fstream file(RowsFile(),
                    std::ios::binary | std::ios::in | std::ios::out);
  file.seekp(-4, std::ios::end) << "oops" << std::flush;
  EXPECT_TRUE(WaitUntil([&] { return store->HasDamagedRun(1, 0); }));
  EXPECT_FALSE(store->HasDamagedRun(1, 1));
  EXPECT_TRUE(store->ScanShard(1, 0, IgnoreRecord).ok());
}

TEST_F(RowStoreDamage, TruncatedFileIsRefusedAtOpen) {
  std::filesystem::resize_file(RowsFile(), 1000);
  EXPECT_EQ(OpenStatus().code(), absl::StatusCode::kDataLoss);
  EXPECT_THAT(std::string(OpenStatus().message()), HasSubstr(rows_dir()));
}

TEST_F(RowStoreDamage, MissingFileIsRefusedAtOpen) {
  std::filesystem::remove(RowsFile());
  EXPECT_EQ(OpenStatus().code(), absl::StatusCode::kDataLoss);
}

TEST_F(RowStoreDamage, GarbageInManifestIsRefusedAtOpen) {
  for (const std::string& path : FilesWith(rows_dir(), "MANIFEST")) {
    WriteWholeFile(path, std::string(5000, '\xee'));
  }
  EXPECT_EQ(OpenStatus().code(), absl::StatusCode::kDataLoss);
}

TEST_F(RowStoreDamage, GarbageInCurrentIsRefusedAtOpen) {
  WriteWholeFile(rows_dir() + "/CURRENT", "MANIFEST-nonsense");
  EXPECT_EQ(OpenStatus().code(), absl::StatusCode::kDataLoss);
}

TEST_F(RowStoreDamage, AnotherProgramsDatabaseIsRefusedAtOpen) {
  for (const char* family : {"default", "theirs"}) {
    TempDir other;
    rocksdb::Options options;
    options.create_if_missing = true;
    rocksdb::DB* db = nullptr;
    ASSERT_TRUE(rocksdb::DB::Open(options, other.path() + "/rows", &db).ok());
    ASSERT_TRUE(db->Put(rocksdb::WriteOptions(), "key", "value").ok());
    if (std::string(family) != "default") {
      rocksdb::ColumnFamilyHandle* handle = nullptr;
      ASSERT_TRUE(db->CreateColumnFamily(options, family, &handle).ok());
      db->DestroyColumnFamilyHandle(handle);
    }
    delete db;
    auto status = RowStore::Open(other.path(), RowStoreOptions()).status();
    EXPECT_EQ(status.code(), absl::StatusCode::kFailedPrecondition);
    EXPECT_THAT(std::string(status.message()), HasSubstr("empty"));
  }
}

// Invariant 3: the checksums are right, but the page is not the expected one.
TEST_F(RowStoreDamage, APageOfAnotherRunIsDataLoss) {
  auto store = MustOpen(dir_.path());
  ASSERT_TRUE(store->LoadTable(1, 0, IgnoreLoaded).ok());
  auto shifted = std::make_shared<RunSet>(*store->Runs(1, 0));
  ++shifted->runs[0].extent.first_page;
  --shifted->runs[0].extent.pages;
  EXPECT_TRUE(absl::IsDataLoss(LookUpRows(*store, *shifted, {7}).status()));
  EXPECT_TRUE(absl::IsDataLoss(store->ScanRuns(*shifted, IgnoreRecord)));
}

TEST_F(RowStoreDamage, SecondOpenOfTheSameStoreIsRefused) {
  auto store = MustOpen(dir_.path());
  EXPECT_EQ(OpenStatus().code(), absl::StatusCode::kFailedPrecondition);
  EXPECT_THAT(std::string(OpenStatus().message()),
              HasSubstr("another process uses it"));
  // And has not disturbed the first.
  EXPECT_TRUE(store->Ingest({MakeFlush(1, 0, 0, 10, 2)}).ok());
  EXPECT_EQ(ReadShard(*store, 1, 0).size(), 2000u);
}

}  // namespace
}  // namespace paramo
