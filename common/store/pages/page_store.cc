// Opening, reading and closing the database.
#include "common/store/pages/page_store.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <filesystem>
#include <utility>

#include <rocksdb/convenience.h>
#include <rocksdb/iterator.h>
#include <rocksdb/table.h>

#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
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
rocksdb::Options MakePageOptions(rocksdb::Options rocks, bool aligned) {
  static_assert(sst::kFormatVersion == kRocksTableFormat);
  rocksdb::BlockBasedTableOptions table;
  // Either way, a full page gets a block of its own.
  table.block_size = aligned ? kDiskBlockBytes : kDiskBlockBytes / 2;
  table.block_align = aligned;
  table.index_block_restart_interval = 64;  // 5 bytes per page; 10 if aligned
  table.no_block_cache = true;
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
  if (!error) std::filesystem::create_directories(dir, error);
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

bool CanReadDirectly(const std::string& scratch_dir) {
  std::error_code ignored;
  std::filesystem::create_directories(scratch_dir, ignored);
  const absl::Status status =
      TakesDirectWrites(scratch_dir)
          ? MakeDirectReadQueue().status()
          : absl::UnavailableError("O_DIRECT fails in " + scratch_dir);
  if (!status.ok()) {
    LogWarning("--direct-reads is ignored, and rows use the page cache: %s",
               status.message());
  }
  return status.ok();
}

// What a page takes in its file, assuming that small gaps are padded.
size_t FileBytesOf(size_t page_bytes) {
  const size_t framed = page_bytes + kPageFramingBytes;
  const size_t padded = RoundUpToDiskBlock(framed);
  return padded - framed <= kDiskBlockBytes / 5 ? padded : framed;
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

absl::Status PageError(const rocksdb::Status& status, uint64_t file,
                       uint32_t page) {
  const std::string name = absl::StrCat("page ", page, " of row file ", file);
  if (status.ok() || status.IsNotFound()) {
    return absl::DataLossError(absl::StrCat(name, " is missing"));
  }
  return {FromRocks(status, name).code(),
          absl::StrCat("reading ", name, ": ", status.ToString())};
}

}  // namespace

absl::StatusOr<std::unique_ptr<PageStore>> PageStore::Open(
    const std::string& data_dir, const std::string& mark, bool create,
    PageReadOptions reads) {
  const std::string dir = absl::StrCat(data_dir, "/rows");
  auto impl = std::make_unique<Impl>(mark);
  impl->sst_dir = absl::StrCat(data_dir, "/rows.ingest");
  reads.direct = reads.direct && CanReadDirectly(impl->sst_dir);
  impl->entry_options = MakeEntryOptions(create);
  impl->entry_options.use_direct_reads = reads.direct;
  impl->entry_options.listeners.push_back(impl->full_disk);
  impl->page_options = MakePageOptions(impl->entry_options, /*aligned=*/false);
  impl->aligned_page_options =
      MakePageOptions(impl->entry_options, /*aligned=*/true);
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
    : impl_(std::move(impl)), fetcher_(*this, std::move(reads)) {}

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

std::unique_ptr<PageReader> PageStore::ReadPages(uint64_t file,
                                                 uint32_t first_page,
                                                 uint32_t pages,
                                                 size_t readahead_bytes) const {
  return std::unique_ptr<PageReader>(
      new PageReader(*this, file, first_page, pages, readahead_bytes));
}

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

PageReader::PageReader(const PageStore& store, uint64_t file, uint32_t page,
                       uint32_t pages, size_t buffer_bytes)
    : store_(store),
      file_(file),
      buffer_bytes_(buffer_bytes),
      end_page_(page + pages),
      page_(page) {}

absl::StatusOr<absl::string_view> PageReader::Next() {
  if (next_ == ends_.size()) PARAMO_RETURN_IF_ERROR(Refill());
  const size_t begin = next_ == 0 ? 0 : ends_[next_ - 1];
  return absl::string_view(buffer_).substr(begin, ends_[next_++] - begin);
}

// Copies the pages that one read of the disk brings. An error behind the first
// page waits until that page is asked for.
absl::Status PageReader::Refill() {
  buffer_.clear();
  buffer_.reserve(buffer_bytes_);
  ends_.clear();
  next_ = 0;
  const PageKey end(file_, UINT32_MAX);
  const rocksdb::Slice bound = end.slice();
  rocksdb::ReadOptions read;
  read.readahead_size = buffer_bytes_;
  read.iterate_upper_bound = &bound;
  const std::unique_ptr<rocksdb::Iterator> pages(
      store_.impl_->db->NewIterator(read, store_.impl_->pages_cf));
  size_t read_bytes = 0;
  for (pages->Seek(PageKey(file_, page_).slice());
       pages->Valid() && pages->key() == PageKey(file_, page_).slice();
       pages->Next()) {
    const rocksdb::Slice page = pages->value();
    buffer_.append(page.data(), page.size());
    ends_.push_back(buffer_.size());
    const size_t file_bytes = FileBytesOf(page.size());
    read_bytes += file_bytes;
    if (++page_ == end_page_ || read_bytes + file_bytes > buffer_bytes_) break;
  }
  return ends_.empty() ? PageError(pages->status(), file_, page_)
                       : absl::OkStatus();
}

}  // namespace paramo
