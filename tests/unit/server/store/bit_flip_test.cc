// A flipped bit in a file of either database is detected or harmless.
#include <functional>
#include <random>
#include <vector>

#include "server/store/meta_store.h"
#include "tests/kit/failing_file.h"
#include "tests/unit/server/store/run_test_util.h"

namespace paramo {
namespace {

namespace fs = std::filesystem;

using ReadAll = std::function<absl::StatusOr<std::string>(const std::string&)>;

absl::StatusOr<std::string> ReadMeta(const std::string& dir) {
  PARAMO_ASSIGN_OR_RETURN(auto store, MetaStore::Open(dir, /*create=*/false));
  std::string all;
  PARAMO_RETURN_IF_ERROR(store->Scan("", [&](auto key, auto value) {
    absl::StrAppend(&all, key, "=", value, ";");
    return absl::OkStatus();
  }));
  return all;
}

absl::StatusOr<std::string> ReadRows(const std::string& dir) {
  PARAMO_ASSIGN_OR_RETURN(auto store, RowStore::Open(dir, {.create = false}));
  PARAMO_ASSIGN_OR_RETURN(auto state, store->LoadState(0));
  std::string all = state.value_or("");
  PARAMO_RETURN_IF_ERROR(store->ScanShard(1, 0, [&](auto record) {
    absl::StrAppend(&all, record);
    return absl::OkStatus();
  }));
  return all;
}

// Returns random bits and, for a file in RocksDB's log format, the bit of each
// record's length that makes the record look torn.
std::vector<size_t> ChooseBits(const fs::path& file, const std::string& bytes,
                               std::mt19937& random) {
  std::vector<size_t> bits(bytes.empty() ? 0 : 6);
  for (size_t& bit : bits) bit = random() % (bytes.size() * 8);
  const bool is_log = file.extension() == ".log" ||
                      file.filename().string().starts_with("MANIFEST");
  // A record header is a checksum (4 bytes), a length (2) and a type (1).
  for (size_t at = 0; is_log && at + 7 <= bytes.size();) {
    bits.push_back((at + 5) * 8 + 6);
    uint16_t length = 0;
    std::memcpy(&length, bytes.data() + at + 4, sizeof(length));
    at += 7 + length;
  }
  return bits;
}

void ExpectDetectedOrHarmless(const std::string& dir, const ReadAll& read,
                              const std::string& expected) {
  // --gtest_shuffle with --gtest_repeat tries other seeds.
  const int seed = GTEST_FLAG_GET(shuffle)
                       ? testing::UnitTest::GetInstance()->random_seed()
                       : 1;
  std::mt19937 random(seed);
  for (const auto& entry : fs::recursive_directory_iterator(dir)) {
    if (!entry.is_regular_file()) continue;
    const fs::path file = fs::relative(entry.path(), dir);
    const std::string bytes = ReadWholeFile(entry.path());
    for (const size_t bit : ChooseBits(file, bytes, random)) {
      SCOPED_TRACE(absl::StrCat("seed ", seed, " ", file.string(), " ", bit));
      const TempDir copy;
      fs::copy(dir, copy.path(), fs::copy_options::recursive);
      std::string flipped = bytes;
      flipped[bit / 8] ^= static_cast<char>(1 << (bit % 8));
      WriteWholeFile(copy.path() / file, flipped);
      const absl::StatusOr<std::string> found = read(copy.path());
      if (found.ok()) {
        EXPECT_TRUE(*found == expected);
        continue;
      }
      EXPECT_NE(file.parent_path().filename(), "marks") << found.status();
      EXPECT_TRUE(absl::IsDataLoss(found.status()) ||
                  absl::IsFailedPrecondition(found.status()))
          << found.status();
      EXPECT_FALSE(read(copy.path()).ok()) << "a second start accepts it";
    }
  }
  EXPECT_TRUE(read(dir).value_or("") == expected);
}

TEST(BitFlip, MetaStoreNeverLosesAWriteSilently) {
  const TempDir dir;
  // Each open moves the previous log into a table file.
  for (const char* run : {"1", "2", "3"}) {
    const auto store = *MetaStore::Open(dir.path());
    ASSERT_TRUE(store->PutAll({{run, "x"}, {"gone", "x"}}).ok());
    ASSERT_TRUE(store->Delete("gone").ok());
    ASSERT_TRUE(store->Put("promise", run).ok());
  }
  ExpectDetectedOrHarmless(dir.path(), ReadMeta,
                           "1=x;2=x;3=x;format=paramo-meta-1;promise=3;");
}

TEST(BitFlip, RowStoreNeverReturnsStaleRows) {
  const TempDir dir;
  auto store = MustOpen(dir.path());
  ASSERT_TRUE(store->Ingest({MakeFlush(1, 0, 0, 2, 1, "old")}).ok());
  ASSERT_TRUE(store->Ingest({MakeFlush(1, 0, 1, 1, 2, "new")}).ok());
  ASSERT_TRUE(store->Ingest({MakeFlush(1, 0, 2, 1, 3)}).ok());
  store.reset();
  ExpectDetectedOrHarmless(
      dir.path(), ReadRows,
      "new" + MakeRecord(0, 1) + MakeRecord(1, 2) + MakeRecord(2, 3));
}

TEST(HighWaterMark, MayLagBehindTheDatabase) {
  const TempDir dir;
  auto store = *MetaStore::Open(dir.path());
  const std::string mark = ReadWholeFile(dir.path() + "/marks/meta");
  ASSERT_TRUE(store->Put("a", "b").ok());
  store.reset();
  WriteWholeFile(dir.path() + "/marks/meta", mark);
  EXPECT_EQ(ReadMeta(dir.path()).value_or(""), "a=b;format=paramo-meta-1;");
}

TEST(HighWaterMark, AWriteFailsIfTheVolumeFailsRightAfterItsSync) {
  const TempDir dir;
  auto store = *MetaStore::Open(dir.path());
  ASSERT_TRUE(FailWritesTo(dir.path() + "/marks/meta", WriteFailure::kBroken));
  EXPECT_FALSE(store->Put("a", "b").ok());
}

TEST(HighWaterMark, LagsOnAFullDisk) {
  const TempDir dir;
  auto store = *MetaStore::Open(dir.path());
  ASSERT_TRUE(FailWritesTo(dir.path() + "/marks/meta", WriteFailure::kFull));
  EXPECT_TRUE(store->Put("a", "b").ok());
}

// Compaction resets the sequence numbers in files, and a drop deletes files.
TEST(HighWaterMark, RefusesTheLongerDatabaseThatWasReplaced) {
  const TempDir earlier;
  const TempDir later;
  for (const TempDir* dir : {&earlier, &earlier, &later}) {
    const auto meta = MetaStore::Open(dir->path());
    ASSERT_TRUE(meta.ok());
    ASSERT_TRUE((*meta)->Put("key", "value").ok());
  }
  const std::string mark = earlier.path() + "/marks/meta";
  std::filesystem::rename(later.path() + "/marks/meta", mark);
  EXPECT_TRUE(absl::IsDataLoss(MetaStore::Open(earlier.path()).status()));
  std::filesystem::resize_file(mark, 24);  // as release 0.6.0 wrote it
  EXPECT_TRUE(MetaStore::Open(earlier.path()).ok());
}

TEST(HighWaterMark, AcceptsAStoreAfterCompactionsAndDrops) {
  const TempDir dir;
  for (Lsn lsn = 1; lsn <= 12; ++lsn) {
    ASSERT_NE(MustOpen(dir.path()), nullptr);
    const auto store = MustOpen(dir.path());
    ASSERT_NE(store, nullptr);
    ASSERT_TRUE(
        store->Ingest({WithColdUse(MakeFlush(1, 0, 0, 500, lsn), 500)}).ok());
    ASSERT_TRUE(MergeUntilDone(*store).ok());
    ASSERT_TRUE(lsn % 4 != 3 || store->DropTable(1).ok());
  }
}

}  // namespace
}  // namespace paramo
