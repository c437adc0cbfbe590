// Opening and closing the database, and reading its entries.
#include "common/store/pages/page_store.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <filesystem>
#include <utility>

#include <rocksdb/cache.h>
#include <rocksdb/convenience.h>
#include <rocksdb/iterator.h>
#include <rocksdb/table.h>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/private_directory.h"
#include "common/base/status.h"
#include "common/rocks/common_options.h"
#include "common/rocks/file_format.h"
#include "common/rocks/opened_db.h"
#include "common/store/huge_writes_internal.h"
#include "common/store/pages/page_store_internal.h"
#include "common/store/pages/sst_format.h"
#include "common/store/rocks_internal.h"
#include "common/store/runs/record.h"

namespace paramo {
namespace {

constexpr char kPagesFamily[] = "pages";
constexpr char kRowsFamily[] = "rows";  // of releases 0.1.0 and 0.2.0
constexpr char kEntriesFamily[] = "state";
// Holds the index of a file of 400 MB.
constexpr size_t kIndexCacheBytes = size_t{1} << 20;

rocksdb::Options MakeEntryOptions(bool create) {
  rocksdb::Options rocks = BaseRocksOptions({});
  rocks.create_if_missing = create;
  rocks.create_missing_column_families = create;
  rocks.compaction_style = rocksdb::kCompactionStyleUniversal;
  rocks.level0_file_num_compaction_trigger = 8;
  rocks.compaction_readahead_size = size_t{2} << 20;
  // A thread that reads a row must not be the one that deletes a large file.
  rocks.avoid_unnecessary_blocking_io = true;
  return rocks;
}

// Every file is ingested into level 1 and stays there.
rocksdb::Options MakePageOptions(rocksdb::Options rocks, bool aligned,
                                 std::shared_ptr<rocksdb::Cache> indexes) {
  static_assert(sst::kFormatVersion == kRocksTableFormat);
  rocksdb::BlockBasedTableOptions table;
  // Either way, a full page gets a block of its own.
  table.block_size = aligned ? kDiskBlockBytes : kDiskBlockBytes / 2;
  table.block_align = aligned;
  table.index_block_restart_interval = 64;  // 5 bytes per page; 10 if aligned
  // RocksDB reads pages only after an error, so it need not keep the indexes.
  table.cache_index_and_filter_blocks = true;
  table.block_cache = std::move(indexes);
  SetCommonRocksOptions(table, rocks);
  rocks.compaction_style = rocksdb::kCompactionStyleLevel;
  rocks.level_compaction_dynamic_level_bytes = false;
  rocks.num_levels = 2;
  rocks.disable_auto_compactions = true;
  return rocks;
}

// If the families cannot be listed, DB::Open reports why.
bool HasRowLayout(const std::string& dir, const rocksdb::Options& options) {
  std::vector<std::string> names;
  return rocksdb::DB::ListColumnFamilies(options, dir, &names).ok() &&
         std::find(names.begin(), names.end(), kRowsFamily) != names.end();
}

// Files that an interrupted commit left behind never reached the database.
absl::Status EmptyDirectory(const std::string& dir) {
  std::error_code error;
  std::filesystem::remove_all(dir, error);
  if (!error) CreatePrivateDirectories(dir, error);
  if (!error) return absl::OkStatus();
  return ErrnoStatus(error.value(), absl::StrCat("emptying ", dir));
}

// Direct writes save the cost of the page cache, but not every file system
// supports them.
bool TakesDirectWrites(const std::string& dir) {
  alignas(4096) static constexpr char kPage[4096] = {};
  const std::string path = absl::StrCat(dir, "/direct");
  const int fd =
      open(path.c_str(), O_WRONLY | O_CREAT | O_DIRECT | O_CLOEXEC, 0644);
  const bool takes =
      fd >= 0 && write(fd, kPage, sizeof(kPage)) == sizeof(kPage);
  if (fd >= 0) close(fd);
  std::remove(path.c_str());
  return takes;
}

// `consequence` begins the warning if the result is false.
bool CanReadDirectly(const std::string& scratch_dir, const char* consequence) {
  std::error_code ignored;
  CreatePrivateDirectories(scratch_dir, ignored);
  const absl::Status status =
      TakesDirectWrites(scratch_dir)
          ? MakeDirectReadQueue().status()
          : absl::UnavailableError("O_DIRECT fails in " + scratch_dir);
  if (!status.ok()) {
    LogWarning("%s, and rows use the page cache: %s", consequence,
               status.message());
  }
  return status.ok();
}

// A row store keeps nothing in the default column family.
absl::Status CheckIsRowStore(rocksdb::DB& db, const std::string& dir) {
  const std::unique_ptr<rocksdb::Iterator> entries(
      db.NewIterator(rocksdb::ReadOptions()));
  entries->SeekToFirst();
  if (!entries->Valid()) return FromRocks(entries->status(), dir);
  return absl::FailedPreconditionError(absl::StrCat(
      dir,
      " is a RocksDB database, but not a row store; check the data "
      "directory, or start with an empty one"));
}

}  // namespace

absl::StatusOr<std::unique_ptr<PageStore>> PageStore::Open(
    const std::string& data_dir, const std::string& mark, bool create,
    PageReadOptions reads) {
  const std::string dir = absl::StrCat(data_dir, "/rows");
  auto impl = std::make_unique<Impl>(mark);
  impl->sst_dir = absl::StrCat(data_dir, "/rows.ingest");
  reads.direct = reads.direct &&
                 CanReadDirectly(impl->sst_dir, "--direct-reads is ignored");
  if (reads.direct) impl->cache->SetRoom(0);
  impl->entry_options = MakeEntryOptions(create);
  impl->entry_options.use_direct_reads = reads.direct;
  impl->entry_options.listeners.push_back(impl->full_disk);
  const auto indexes =
      rocksdb::NewLRUCache(kIndexCacheBytes, /*num_shard_bits=*/0);
  impl->page_options =
      MakePageOptions(impl->entry_options, /*aligned=*/false, indexes);
  impl->aligned_page_options =
      MakePageOptions(impl->entry_options, /*aligned=*/true, indexes);
  PARAMO_RETURN_IF_ERROR(OpenRocks(dir, [&] {
    const rocksdb::Options& rocks = impl->entry_options;
    std::vector<rocksdb::ColumnFamilyDescriptor> families = {
        {rocksdb::kDefaultColumnFamilyName, rocks},
        {kPagesFamily, impl->page_options},
        {kEntriesFamily, rocks}};
    impl->has_row_layout = HasRowLayout(dir, rocks);
    if (impl->has_row_layout) {
      families[1] = {kRowsFamily, rocks};
      families[1].options.disable_auto_compactions = true;
    }
    auto status = CheckOptionsFile(dir, rocks, families);
    if (status.ok()) status = impl->mark.Verify(dir, rocks, families);
    if (!status.ok()) return status;
    std::vector<rocksdb::ColumnFamilyHandle*> handles;
    OpenedDb<rocksdb::DB, ROCKSDB_MAJOR> opened;
    status = rocksdb::DB::Open(rocks, dir, families, &handles, &opened.db);
    if (!status.ok()) return status;
    impl->db = opened.Take().release();
    impl->default_cf = handles[0];
    impl->pages_cf = handles[1];
    impl->entries_cf = handles[2];
    return status;
  }));
  PARAMO_RETURN_IF_ERROR(CheckIsRowStore(*impl->db, dir));
  PARAMO_RETURN_IF_ERROR(FromRocks(impl->mark.Attach(*impl->db), dir));
  ConvertRocksFormat(*impl->db, *impl->entries_cf);
  // RocksDB's lock now shows that no other process is writing there.
  PARAMO_RETURN_IF_ERROR(EmptyDirectory(impl->sst_dir));
  impl->sst_env = MakeHugeWritesEnv();
  impl->takes_direct_writes = TakesDirectWrites(impl->sst_dir);

  std::vector<rocksdb::LiveFileMetaData> files;
  impl->db->GetLiveFilesMetaData(&files);
  for (const rocksdb::LiveFileMetaData& file : files) {
    if (file.column_family_name != kPagesFamily ||
        file.smallestkey.size() < sizeof(uint64_t)) {
      continue;
    }
    const auto id = LoadBigEndian<uint64_t>(file.smallestkey.data());
    impl->found_files[id] =
        std::make_shared<PageFile>(id, file.size, impl->released);
    impl->next_file = std::max<uint64_t>(impl->next_file, id + 1);
  }
  return std::unique_ptr<PageStore>(
      new PageStore(std::move(impl), std::move(reads)));
}

PageStore::PageStore(std::unique_ptr<Impl> impl, PageReadOptions reads)
    : impl_(std::move(impl)), fetcher_(*this, impl_->cache, std::move(reads)) {}

PageStore::~PageStore() = default;

PageStore::Impl::~Impl() {
  if (db == nullptr) return;
  // Without this, closing waits for a compaction to end.
  rocksdb::CancelAllBackgroundWork(db, /*wait=*/true);
  for (auto* family : {default_cf, pages_cf, entries_cf}) {
    db->DestroyColumnFamilyHandle(family);
  }
  const absl::Status status = FromRocks(db->Close(), "closing the row store");
  if (!status.ok()) LogWarning("%s", ToString(status));
  delete db;
}

bool PageStore::has_row_layout() const { return impl_->has_row_layout; }

// The key of a row is (table u32, shard u32, key u64).
absl::Status PageStore::ScanRowLayout(
    TableId table, ShardId shard,
    absl::FunctionRef<absl::Status(absl::string_view)> visit) const {
  std::string prefix(sizeof(table) + sizeof(shard), '\0');
  StoreBigEndian(table, prefix.data());
  StoreBigEndian(shard, prefix.data() + sizeof(table));
  const std::unique_ptr<rocksdb::Iterator> rows(
      impl_->db->NewIterator(rocksdb::ReadOptions(), impl_->pages_cf));
  for (rows->Seek(prefix); rows->Valid(); rows->Next()) {
    const absl::string_view key = ToView(rows->key());
    if (!absl::StartsWith(key, prefix)) break;
    const absl::string_view record = ToView(rows->value());
    if (key.size() != prefix.size() + sizeof(Key) ||
        record.size() < kRecordBytesMin ||
        RecordKey(record) != LoadBigEndian<Key>(key.data() + prefix.size())) {
      return absl::DataLossError("a stored row does not match its key");
    }
    PARAMO_RETURN_IF_ERROR(visit(record));
  }
  return FromRocks(rows->status(), "reading rows");
}

std::map<uint64_t, std::shared_ptr<const PageFile>> PageStore::TakeFiles() {
  return std::exchange(impl_->found_files, {});
}

void PageStore::ReserveFileId(uint64_t id) {
  impl_->next_file = std::max<uint64_t>(impl_->next_file, id + 1);
}

absl::StatusOr<std::optional<std::string>> PageStore::GetEntry(
    absl::string_view key) const {
  std::string value;
  const rocksdb::Status status = impl_->db->Get(
      rocksdb::ReadOptions(), impl_->entries_cf, ToSlice(key), &value);
  if (status.IsNotFound()) return std::optional<std::string>();
  PARAMO_RETURN_IF_ERROR(FromRocks(status, "reading the row store"));
  return std::optional<std::string>(std::move(value));
}

absl::Status PageStore::ScanEntries(
    absl::FunctionRef<absl::Status(absl::string_view, absl::string_view)> visit)
    const {
  const std::unique_ptr<rocksdb::Iterator> entries(
      impl_->db->NewIterator(rocksdb::ReadOptions(), impl_->entries_cf));
  for (entries->SeekToFirst(); entries->Valid(); entries->Next()) {
    PARAMO_RETURN_IF_ERROR(
        visit(ToView(entries->key()), ToView(entries->value())));
  }
  return FromRocks(entries->status(), "reading the row store");
}

void PageStore::SetCacheBytes(uint64_t bytes) {
  if (impl_->entry_options.use_direct_reads) return;
  std::optional<bool>& can = impl_->can_read_directly;
  const uint64_t fetched = cache().cached_bytes() + cache().direct_bytes();
  if (!can && fetched > bytes / 2) {
    can = CanReadDirectly(impl_->sst_dir, "direct reads are unavailable");
  }
  if (can.value_or(false)) impl_->cache->SetRoom(bytes);
}

const CachePlan& PageStore::cache() const { return *impl_->cache; }

void PageStore::SetDamageHandler(DamageHandler handler) {
  impl_->on_damage = std::move(handler);
}

absl::Status PageStore::ReportDamage(const RunExtent& run,
                                     const absl::Status& cause) const {
  return impl_->on_damage ? impl_->on_damage(run, cause) : cause;
}

std::vector<PageStore::FileInfo> PageStore::ListFiles() const {
  std::vector<rocksdb::LiveFileMetaData> live;
  impl_->db->GetLiveFilesMetaData(&live);
  std::vector<FileInfo> files;
  for (const rocksdb::LiveFileMetaData& file : live) {
    FileInfo& info = files.emplace_back();
    info.path = file.db_path + file.name;
    if (file.column_family_name == kPagesFamily &&
        file.smallestkey.size() >= sizeof(uint64_t)) {
      info.id = LoadBigEndian<uint64_t>(file.smallestkey.data());
      info.pages = uint64_t{1} + LoadBigEndian<uint32_t>(
                                     file.largestkey.data() + sizeof(uint64_t));
    }
  }
  return files;
}

// Listing takes time for each file, so one list serves all files that it has.
std::string PageStore::PathOf(uint64_t file) const {
  MutexLock lock(impl_->paths_mu);
  if (!impl_->paths.contains(file)) {
    impl_->paths.clear();
    for (FileInfo& info : ListFiles()) {
      impl_->paths[info.id] = std::move(info.path);
    }
  }
  const auto found = impl_->paths.find(file);
  return found == impl_->paths.end() ? "" : found->second;
}

uint64_t PageStore::bytes() const {
  uint64_t total = 0;
  for (auto* family : {impl_->pages_cf, impl_->entries_cf}) {
    uint64_t bytes = 0;
    impl_->db->GetIntProperty(
        family, rocksdb::DB::Properties::kTotalSstFilesSize, &bytes);
    total += bytes;
  }
  return total;
}

}  // namespace paramo
