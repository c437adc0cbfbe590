// Changing the database. It is written only by ingesting SST files, which
// bypasses RocksDB's log and memtables.
#include <algorithm>
#include <cstdio>
#include <utility>

#include <rocksdb/convenience.h>
#include <rocksdb/snapshot.h>
#include <rocksdb/sst_file_writer.h>

#include "absl/cleanup/cleanup.h"
#include "absl/strings/str_cat.h"
#include "common/base/check.h"
#include "common/base/status.h"
#include "common/store/huge_writes_internal.h"
#include "common/store/pages/page_map.h"
#include "common/store/pages/page_store_internal.h"
#include "common/store/rocks_internal.h"

namespace paramo {
namespace {

absl::Status WriteEntries(const rocksdb::Options& options,
                          const std::string& path,
                          const PageStore::Entries& entries) {
  rocksdb::SstFileWriter writer(rocksdb::EnvOptions(options), options);
  rocksdb::Status status = writer.Open(path);
  for (const auto& [key, value] : entries) {
    if (!status.ok()) break;
    status = value ? writer.Put(key, ToSlice(*value)) : writer.Delete(key);
  }
  if (status.ok()) status = writer.Finish();
  return FromRocks(status, absl::StrCat("writing ", path));
}

rocksdb::IngestExternalFileArg IngestArg(rocksdb::ColumnFamilyHandle* family,
                                         const std::string& path) {
  rocksdb::IngestExternalFileArg arg;
  arg.column_family = family;
  arg.external_files = {path};
  arg.options.move_files = true;
  // By default the sequence number is written into the file after its sync.
  arg.options.write_global_seqno = false;
  return arg;
}

}  // namespace

PageFile::PageFile(uint64_t id, uint64_t bytes,
                   std::shared_ptr<ReleasedFiles> released)
    : id_(id), bytes_(bytes), released_(std::move(released)) {}

PageFile::~PageFile() {
  map_.reset();  // closing it after its deletion would free its blocks here
  MutexLock lock(released_->mu);
  released_->ids.push_back(id_);
}

PageFileWriter::PageFileWriter(uint64_t id, std::string path, WriteStyle style,
                               bool cached,
                               std::unique_ptr<rocksdb::SstFileWriter> writer)
    : id_(id),
      path_(std::move(path)),
      style_(style),
      cached_(cached),
      writer_(std::move(writer)) {}

PageFileWriter::~PageFileWriter() { std::remove(path_.c_str()); }

size_t PageFileWriter::NextPageBytes(size_t first_bytes,
                                     size_t page_bytes) const {
  if (!style_.aligned) return page_bytes;
  return first_bytes <= block_room_ ? block_room_
                                    : page_bytes - kPageFramingBytes;
}

absl::Status PageFileWriter::Add(absl::string_view page) {
  if (page.size() > block_room_) {
    block_room_ = kDiskBlockBytes - kPageFramingBytes;
  }
  block_room_ -= std::min(block_room_, page.size() + kPageEntryBytes);
  rocksdb::Status status;
  if (pages_ == 0) status = writer_->Open(path_);
  if (status.ok()) {
    status = writer_->Put(PageKey(id_, pages_++).slice(), ToSlice(page));
  }
  return status.ok() ? absl::OkStatus()
                     : FromRocks(status, absl::StrCat("writing ", path_));
}

absl::Status PageFileWriter::Finish() {
  if (pages_ == 0) return absl::OkStatus();
  rocksdb::ExternalSstFileInfo info;
  const rocksdb::Status status = writer_->Finish(&info);
  bytes_ = info.file_size;
  return FromRocks(status, absl::StrCat("writing ", path_));
}

absl::StatusOr<std::unique_ptr<PageFileWriter>> PageStore::NewFile(
    WriteStyle style) {
  PARAMO_CHECK(!impl_->has_row_layout);
  rocksdb::Options options =
      style.aligned ? impl_->aligned_page_options : impl_->page_options;
  const bool cached = style.fetched && impl_->cache->Fits(style.bytes);
  options.env = impl_->sst_env.get();
  if (style.hurried) options.writable_file_max_buffer_size = kHugeWriteBytes;
  rocksdb::EnvOptions env(options);
  env.use_direct_writes = impl_->takes_direct_writes && !cached;
  const uint64_t id = impl_->next_file.fetch_add(1, std::memory_order_relaxed);
  return std::unique_ptr<PageFileWriter>(new PageFileWriter(
      id, absl::StrCat(impl_->sst_dir, "/", id, ".sst"), style, cached,
      std::make_unique<rocksdb::SstFileWriter>(
          env, options, /*column_family=*/nullptr,
          /*invalidate_page_cache=*/!cached)));
}

absl::StatusOr<std::shared_ptr<const PageFile>> PageStore::Commit(
    const PageFileWriter* file, const Entries& entries) {
  PARAMO_CHECK(!impl_->has_row_layout);
  MutexLock lock(impl_->write_mu);
  std::vector<rocksdb::IngestExternalFileArg> args;
  const bool has_pages = file != nullptr && file->pages() > 0;
  if (has_pages) args.push_back(IngestArg(impl_->pages_cf, file->path_));
  const std::string path = absl::StrCat(impl_->sst_dir, "/entries.sst");
  // The database has its own link to the file, which must not be overwritten.
  const absl::Cleanup unlink = [&] { std::remove(path.c_str()); };
  if (!entries.empty()) {
    PARAMO_RETURN_IF_ERROR(WriteEntries(impl_->entry_options, path, entries));
    args.push_back(IngestArg(impl_->entries_cf, path));
  }
  if (args.empty()) return nullptr;

  // With a snapshot, every ingestion takes a sequence number for the mark, and
  // entries go to level 0 without the search of other levels in which RocksDB
  // 7.8 can abort during a compaction.
  const rocksdb::ManagedSnapshot snapshot(impl_->db);
  const rocksdb::Status status = impl_->full_disk->Change(
      *impl_->db, [&] { return impl_->db->IngestExternalFiles(args); });
  PARAMO_RETURN_IF_ERROR(FromRocks(status, "ingesting rows"));
  impl_->mark.Advance();
  if (!has_pages) return nullptr;
  auto committed = std::make_shared<const PageFile>(file->id(), file->bytes_,
                                                    impl_->released);
  if (file->style_.fetched) {
    MutexLock file_lock(committed->map_mu_);
    committed->cache_.emplace(impl_->cache, file->bytes_, file->cached_);
  }
  return committed;
}

absl::Status PageStore::CompactEntries() {
  rocksdb::CompactRangeOptions options;
  options.bottommost_level_compaction =
      rocksdb::BottommostLevelCompaction::kForce;
  // The snapshot of a commit would keep replaced values.
  MutexLock lock(impl_->write_mu);
  return FromRocks(
      impl_->db->CompactRange(options, impl_->entries_cf, nullptr, nullptr),
      "compacting the states of the shards");
}

void PageStore::DeleteReleasedFiles() {
  ReleasedFiles& released = *impl_->released;
  std::vector<uint64_t> ids;
  {
    MutexLock lock(released.mu);
    ids.swap(released.ids);
  }
  if (ids.empty()) return;
  std::vector<PageKey> keys;
  for (const uint64_t id : ids) {
    keys.emplace_back(id, 0);
    keys.emplace_back(id, UINT32_MAX);
  }
  std::vector<rocksdb::Slice> bounds;
  bounds.reserve(keys.size());
  for (const PageKey& key : keys) bounds.push_back(key.slice());
  std::vector<rocksdb::RangePtr> ranges;
  for (size_t i = 0; i < bounds.size(); i += 2) {
    ranges.emplace_back(&bounds[i], &bounds[i + 1]);
  }
  MutexLock lock(impl_->write_mu);
  const rocksdb::Status status = impl_->full_disk->Change(*impl_->db, [&] {
    return rocksdb::DeleteFilesInRanges(impl_->db, impl_->pages_cf,
                                        ranges.data(), ranges.size());
  });
  if (status.ok()) return;
  MutexLock retry(released.mu);
  released.ids.insert(released.ids.end(), ids.begin(), ids.end());
}

}  // namespace paramo
