// Every write of a RowStore fails cleanly on a full disk and succeeds once
// space is free, without a restart.
#include <fcntl.h>
#include <rocksdb/convenience.h>
#include <sys/mount.h>

#include <functional>
#include <vector>

#include "absl/strings/match.h"
#include "common/base/descriptor.h"
#include "common/rocks/opened_db.h"
#include "common/store/rocks_internal.h"
#include "tests/unit/server/store/run_test_util.h"

namespace paramo {
namespace {

class RowStoreFullDisk : public testing::Test {
 protected:
  void SetUp() override {
    if (!disk_.mounted()) GTEST_SKIP() << "mounting a tmpfs needs root";
    // The tests fill the disk hundreds of times.
    ASSERT_EQ(
        mount(nullptr, dir_.path().c_str(), nullptr, MS_REMOUNT, "size=4m"), 0);
    // RocksDB cannot preallocate its MANIFEST, so writes to that fail too.
    FillDisk(/*free_pages=*/256);
    store_ = MustOpen(dir_.path());
    std::filesystem::remove(disk_.ballast());
  }

  // Overwrites the 100 rows of table 1, so that a merge is due.
  absl::Status AddRuns(int runs) {
    for (int i = 0; i < runs; ++i) {
      PARAMO_RETURN_IF_ERROR(store_->Ingest(
          {WithColdUse(MakeFlush(1, 0, 0, 100, lsn_ + 1), 100)}));
      ++lsn_;
    }
    return absl::OkStatus();
  }

  // Repeats `write` with one more free page each time, until it succeeds.
  void RetryWithGrowingRoom(const std::function<absl::Status()>& write) {
    const auto before = ReadShard(*store_, 1, 0);
    size_t pages = 0;
    for (;; ++pages) {
      ASSERT_LT(pages, 1000U);
      FillDisk(pages);
      std::vector<Descriptor> kept;
      if (refusals_ + pages == 0) kept = KeepDiskFull();
      const absl::Status status = write();
      std::filesystem::remove(disk_.ballast());
      if (status.ok()) break;
      ASSERT_TRUE(absl::IsResourceExhausted(status)) << status;
      ASSERT_TRUE(ReadShard(*store_, 1, 0) == before);
      ASSERT_TRUE(std::filesystem::is_empty(dir_.path() + "/rows.ingest"));
      if (absl::StrContains(status.message(), "MANIFEST")) {
        ++manifest_failures_;
        EXPECT_TRUE(ReadAfterCrash() == before);
      }
    }
    // A later write may fit at once, if a compaction has just deleted files.
    refusals_ += pages;
    EXPECT_GT(refusals_, 0U);
  }

  // The rows that a restart would find if the process were killed now.
  std::map<Key, std::string> ReadAfterCrash() const {
    const TempDir copy;
    std::filesystem::copy(dir_.path(), copy.path(),
                          std::filesystem::copy_options::recursive);
    const auto store = MustOpen(copy.path());
    if (store == nullptr) return {};
    return ReadShard(*store, 1, 0);
  }

  void FillDisk(size_t free_pages) {
    const Descriptor ballast(
        open(disk_.ballast().c_str(), O_WRONLY | O_CREAT | O_CLOEXEC, 0644));
    // RocksDB's background threads may take space meanwhile.
    ASSERT_TRUE(WaitUntil([&] {
      const uint64_t bytes = std::filesystem::file_size(disk_.ballast()) +
                             std::filesystem::space(dir_.path()).available -
                             free_pages * 4096;
      return fallocate(ballast.get(), 0, 0, static_cast<off_t>(bytes)) == 0;
    }));
  }

  // Opens every file, so that a compaction frees no space by deleting one.
  std::vector<Descriptor> KeepDiskFull() {
    std::vector<Descriptor> files;
    do {
      FillDisk(/*free_pages=*/0);
      for (const auto& file :
           std::filesystem::directory_iterator(dir_.path() + "/rows")) {
        files.emplace_back(open(file.path().c_str(), O_RDONLY | O_CLOEXEC));
      }
    } while (std::filesystem::space(dir_.path()).available > 0);
    return files;
  }

  void ExpectSameAfterReopen() {
    const auto rows = ReadShard(*store_, 1, 0);
    store_.reset();
    store_ = MustOpen(dir_.path());
    ASSERT_NE(store_, nullptr);
    EXPECT_TRUE(ReadShard(*store_, 1, 0) == rows);
  }

  TempDir dir_;
  SmallDisk disk_{dir_.path()};
  std::unique_ptr<RowStore> store_;
  Lsn lsn_ = 0;
  size_t refusals_ = 0;
  int manifest_failures_ = 0;
};

// Continues until a commit needs another page of the MANIFEST. RocksDB also
// tries to compact the entries meanwhile.
TEST_F(RowStoreFullDisk, IngestContinues) {
  for (int i = 0; manifest_failures_ == 0; ++i) {
    ASSERT_LT(i, 200);
    ASSERT_NO_FATAL_FAILURE(RetryWithGrowingRoom([&] { return AddRuns(1); }));
    EXPECT_EQ(LookUpRow(*store_, 1, 0, 5).value(), MakeRecord(5, lsn_));
  }
  // Files are deleted again.
  ASSERT_EQ(MergeUntilDone(*store_), absl::OkStatus());
  EXPECT_TRUE(ShrinksTo(dir_.path(), 100'000));
  ExpectSameAfterReopen();
}

TEST_F(RowStoreFullDisk, MergeContinues) {
  ASSERT_TRUE(AddRuns(4).ok());
  RetryWithGrowingRoom([&] { return MergeUntilDone(*store_); });
  EXPECT_EQ(store_->Stats().runs, 1U);
  ExpectSameAfterReopen();
}

TEST_F(RowStoreFullDisk, DropContinues) {
  ASSERT_TRUE(AddRuns(2).ok());
  RetryWithGrowingRoom([&] { return store_->DropTable(1); });
  EXPECT_TRUE(ReadShard(*store_, 1, 0).empty());
  ExpectSameAfterReopen();
}

TEST_F(RowStoreFullDisk, ShardReplacementContinues) {
  ASSERT_TRUE(AddRuns(2).ok());
  RowStore::Staged staged;
  RetryWithGrowingRoom(
      [&] { return store_->Stage(MakeFlush(1, 0, 500, 30, 9), staged); });
  RetryWithGrowingRoom([&] { return store_->ReplaceShard(0, staged, "new"); });
  EXPECT_EQ(ReadShard(*store_, 1, 0).size(), 30U);
  ExpectSameAfterReopen();
}

TEST_F(RowStoreFullDisk, ReleasedFilesAreDeleted) {
  ASSERT_TRUE(AddRuns(1).ok());
  std::vector<RowStore::Staged> abandoned(200);
  for (RowStore::Staged& staged : abandoned) {
    ASSERT_TRUE(store_->Stage(MakeFlush(1, 1, 0, 10, 1), staged).ok());
  }
  // A deletion fails when its record needs another page of the MANIFEST.
  bool failed = false;
  while (!failed && !abandoned.empty()) {
    const uint64_t bytes = store_->pages().bytes();
    FillDisk(/*free_pages=*/0);
    abandoned.pop_back();
    EXPECT_EQ(MergeUntilDone(*store_), absl::OkStatus());
    failed = store_->pages().bytes() == bytes;
    if (!failed) {
      ASSERT_TRUE(ShrinksTo(dir_.path(), store_->pages().bytes()));
    }
  }
  EXPECT_TRUE(failed);
  // Each retry fails to write a new MANIFEST, and must not leave another file.
  std::vector<Descriptor> kept = KeepDiskFull();
  for (int retry = 0; retry < 5; ++retry) {
    EXPECT_EQ(MergeUntilDone(*store_), absl::OkStatus());
  }
  int manifests = 0;
  for (const auto& file :
       std::filesystem::directory_iterator(dir_.path() + "/rows")) {
    if (file.path().filename().string().starts_with("MANIFEST")) ++manifests;
  }
  EXPECT_LE(manifests, 2);
  kept.clear();
  std::filesystem::remove(disk_.ballast());
  abandoned.clear();
  EXPECT_EQ(MergeUntilDone(*store_), absl::OkStatus());
  EXPECT_TRUE(ShrinksTo(dir_.path(), 40'000));  // 100 rows
  EXPECT_EQ(AddRuns(1), absl::OkStatus());
  ExpectSameAfterReopen();
}

// Uses RocksDB directly, to get its six-hourly scan for obsolete files at once.
TEST_F(RowStoreFullDisk, TheManifestOutlastsFailedReplacements) {
  store_.reset();
  const std::string rows = dir_.path() + "/rows";
  std::filesystem::remove_all(rows);
  rocksdb::Options options = BaseRocksOptions({});
  options.create_if_missing = true;
  options.allow_fallocate = false;
  options.delete_obsolete_files_period_micros = 0;
  options.max_manifest_file_size = 0;  // each change starts a new MANIFEST
  OpenedDb<rocksdb::DB, ROCKSDB_MAJOR> opened;
  ASSERT_TRUE(rocksdb::DB::Open(options, rows, &opened.db).ok());
  auto db = opened.Take();
  ASSERT_TRUE(db->Put({}, "key", "value").ok());
  ASSERT_TRUE(db->CompactRange({}, nullptr, nullptr).ok());
  const std::vector<Descriptor> kept = KeepDiskFull();
  for (int attempt = 0; attempt < 3; ++attempt) {
    EXPECT_TRUE(rocksdb::DeleteFilesInRange(db.get(), db->DefaultColumnFamily(),
                                            nullptr, nullptr)
                    .IsNoSpace());
  }
  db.reset();
  std::filesystem::remove(disk_.ballast());
  ASSERT_EQ(rocksdb::DB::Open(options, rows, &opened.db).ToString(), "OK");
  std::string value;
  EXPECT_TRUE(opened.Take()->Get({}, "key", &value).ok());
}

}  // namespace
}  // namespace paramo
