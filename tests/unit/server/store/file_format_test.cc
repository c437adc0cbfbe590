// Table formats. storage_format_test.py has the files of a later RocksDB.
#include "common/rocks/file_format.h"

#include <rocksdb/table.h>

#include <set>

#include "common/rocks/opened_db.h"
#include "common/store/rocks_internal.h"
#include "server/store/meta_store.h"
#include "tests/unit/server/store/run_test_util.h"

namespace paramo {
namespace {

std::set<int> ReadFormats(const std::string& dir) {
  std::set<int> formats;
  for (const auto& file : std::filesystem::recursive_directory_iterator(dir)) {
    if (file.path().extension() != ".sst") continue;
    formats.insert(ReadWholeFile(file.path()).end()[-12]);
  }
  return formats;
}

// Format 4 stands for the later ones, which RocksDB 7.8 cannot write.
void PutInFormat4(const std::string& dir, const std::string& family) {
  rocksdb::Options options = BaseRocksOptions({});
  rocksdb::BlockBasedTableOptions table;
  table.format_version = 4;
  options.table_factory.reset(rocksdb::NewBlockBasedTableFactory(table));
  std::vector<std::string> names;
  ASSERT_TRUE(rocksdb::DB::ListColumnFamilies(options, dir, &names).ok());
  std::vector<rocksdb::ColumnFamilyDescriptor> families;
  families.reserve(names.size());
  for (const std::string& name : names) families.emplace_back(name, options);
  std::vector<rocksdb::ColumnFamilyHandle*> handles;
  OpenedDb<rocksdb::DB, ROCKSDB_MAJOR> opened;
  ASSERT_TRUE(
      rocksdb::DB::Open(options, dir, families, &handles, &opened.db).ok());
  const auto db = opened.Take();
  for (auto* handle : handles) {
    if (handle->GetName() == family) {
      EXPECT_TRUE(db->Put({}, handle, "key", "value").ok());
      EXPECT_TRUE(db->Flush({}, handle).ok());
    }
    EXPECT_TRUE(db->DestroyColumnFamilyHandle(handle).ok());
  }
  EXPECT_TRUE(ReadFormats(dir).contains(4));
}

TEST(FileFormat, OpeningConvertsTheMetadata) {
  const TempDir dir;
  ASSERT_TRUE(MetaStore::Open(dir.path()).ok());
  PutInFormat4(dir.path() + "/meta", "default");
  for (int start = 0; start < 2; ++start) {
    EXPECT_EQ(MetaStore::Open(dir.path()).value()->Get("key").value(), "value");
    EXPECT_EQ(ReadFormats(dir.path()), std::set{5});
  }
}

TEST(FileFormat, OpeningConvertsTheStatesOfShards) {
  const TempDir dir;
  ASSERT_NE(MustOpen(dir.path()), nullptr);
  PutInFormat4(dir.path() + "/rows", "state");
  for (int start = 0; start < 2; ++start) {
    EXPECT_EQ(MustOpen(dir.path())->pages().GetEntry("key").value(), "value");
    EXPECT_EQ(ReadFormats(dir.path()), std::set{5});
  }
}

TEST(FileFormat, ADamagedFormatNumberIsDataLoss) {
  const TempDir dir;
  ASSERT_TRUE(MustOpen(dir.path())->Ingest({MakeFlush(1, 0, 0, 2, 1)}).ok());
  const std::string rows = dir.path() + "/rows";
  for (const auto& file : std::filesystem::directory_iterator(rows)) {
    if (file.path().extension() != ".sst") continue;
    std::string bytes = ReadWholeFile(file.path());
    bytes.end()[-12] = 6;
    WriteWholeFile(file.path(), bytes);
  }
  EXPECT_EQ(CheckRocksFormat(rows), absl::OkStatus());
  EXPECT_TRUE(absl::IsDataLoss(RowStore::Open(dir.path(), {}).status()));
}

}  // namespace
}  // namespace paramo
