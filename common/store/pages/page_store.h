// The RocksDB database in <data directory>/rows: files of numbered pages, and
// small entries that describe them. See docs/formats/data_dir.md.
//
// A page's key begins with the number of its file, so no two files overlap.
// RocksDB therefore never compacts them, and a file can be deleted whole.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/base/ids.h"
#include "common/base/mutex.h"
#include "common/store/pages/cache_plan.h"
#include "common/store/pages/page_fetcher.h"

namespace rocksdb {
class SstFileWriter;
}  // namespace rocksdb

namespace paramo {

class PageStore;
struct ReleasedFiles;
struct RunExtent;

// A file in the database. It is deleted after its last owner has released it.
class PageFile {
 public:
  PageFile(uint64_t id, uint64_t bytes,
           std::shared_ptr<ReleasedFiles> released);
  ~PageFile();
  PageFile(const PageFile&) = delete;
  PageFile& operator=(const PageFile&) = delete;

  uint64_t id() const { return id_; }
  uint64_t bytes() const { return bytes_; }  // on disk

 private:
  friend class PageFetcher;
  friend class PageStore;

  const uint64_t id_;
  const uint64_t bytes_;
  const std::shared_ptr<ReleasedFiles> released_;  // shared with the PageStore

  mutable Mutex map_mu_;  // held while the map is read, so that it is read once
  mutable std::unique_ptr<PageMap> map_ ABSL_GUARDED_BY(map_mu_);
  // Set once the file is known to have rows that are fetched.
  mutable std::optional<CachePlan::File> cache_ ABSL_GUARDED_BY(map_mu_);
};

// How a file is written.
struct WriteStyle {
  bool fetched = false;  // it will be read soon, so it is cached if it fits
  bool hurried = false;  // in large writes, which leave less disk to the log
  bool aligned = false;  // padded, so that a page is read in one disk block
  uint64_t bytes = 0;    // an estimate of its size
};

// A file under construction, outside the database. Threads: one at a time.
class PageFileWriter {
 public:
  ~PageFileWriter();  // deletes the file unless it was committed

  uint64_t id() const { return id_; }
  uint32_t pages() const { return pages_; }

  // The size at which to end the next page, which begins with `first_bytes` and
  // should take about `page_bytes` on disk. In an aligned file the page fills
  // the rest of a block, so that small runs need no padding.
  size_t NextPageBytes(size_t first_bytes, size_t page_bytes) const;

  // Errors: of the disk
  absl::Status Add(absl::string_view page);
  absl::Status Finish();

 private:
  friend class PageStore;
  PageFileWriter(uint64_t id, std::string path, WriteStyle style, bool cached,
                 std::unique_ptr<rocksdb::SstFileWriter> writer);

  const uint64_t id_;
  const std::string path_;
  const WriteStyle style_;
  const bool cached_;
  const std::unique_ptr<rocksdb::SstFileWriter> writer_;
  uint32_t pages_ = 0;
  uint64_t bytes_ = 0;
  size_t block_room_ = 0;  // the largest page that fits the last disk block
};

// Must be destroyed before main returns, and after its readers and writers.
// Threads: any.
class PageStore {
 public:
  // `mark` is the path of the file that records how far the database has got.
  // Errors: as RowStore::Open
  static absl::StatusOr<std::unique_ptr<PageStore>> Open(
      const std::string& data_dir, const std::string& mark, bool create,
      PageReadOptions reads = {});
  ~PageStore();

  // Whether the database has the layout of releases 0.1.0 and 0.2.0, with one
  // value per row. It has no pages then, and must only be read.
  bool has_row_layout() const;

  // Calls `visit` with the rows of that layout, in key order.
  absl::Status ScanRowLayout(
      TableId table, ShardId shard,
      absl::FunctionRef<absl::Status(absl::string_view record)> visit) const;

  // The files that the database had when it was opened. Call once.
  std::map<uint64_t, std::shared_ptr<const PageFile>> TakeFiles();

  // New files get higher numbers than `id`. Call before NewFile.
  void ReserveFileId(uint64_t id);

  // Errors: of the disk
  absl::StatusOr<std::unique_ptr<PageFileWriter>> NewFile(WriteStyle style);

  // Entries by key. A missing value deletes the entry.
  using Entries = std::map<std::string, std::optional<absl::string_view>>;

  // Adds the finished `file`, if any, and the entries: durably, and all or
  // none. Returns the file, or null if it has no pages.
  //
  // Errors: RESOURCE_EXHAUSTED  disk full; others of the disk
  // Cost:   about 10 ms.
  absl::StatusOr<std::shared_ptr<const PageFile>> Commit(
      const PageFileWriter* file, const Entries& entries);

  // Deletes the files that have lost their last owner. Files that cannot be
  // deleted are tried again by the next call.
  void DeleteReleasedFiles();

  // Rewrites the files of the entries without the values that were replaced or
  // deleted. Commits wait meanwhile, and the old files are deleted soon after.
  // Errors: of the disk
  absl::Status CompactEntries();

  absl::StatusOr<std::optional<std::string>> GetEntry(
      absl::string_view key) const;
  absl::Status ScanEntries(absl::FunctionRef<absl::Status(
                               absl::string_view key, absl::string_view value)>
                               visit) const;

  // Reads scattered pages. page_reader.h reads consecutive ones.
  PageFetcher& fetcher() const { return fetcher_; }

  // The part of the page cache that the files may take. The others bypass the
  // cache, if the file system and the kernel allow it. One thread at a time.
  void SetCacheBytes(uint64_t bytes);
  const CachePlan& cache() const;

  // Every reader of a run passes its error through ReportDamage, and returns
  // what the handler makes of it. Set the handler before any read.
  using DamageHandler =
      std::function<absl::Status(const RunExtent&, const absl::Status& cause)>;
  void SetDamageHandler(DamageHandler handler);
  absl::Status ReportDamage(const RunExtent& run,
                            const absl::Status& cause) const;

  struct FileInfo {
    std::string path;
    uint64_t id = 0;     // 0: a file of entries
    uint64_t pages = 0;  // likewise
  };
  std::vector<FileInfo> ListFiles() const;
  // Empty if the database has no such file of pages.
  std::string PathOf(uint64_t file) const;

  // Of all files, on disk.
  uint64_t bytes() const;

 private:
  friend class RocksPageReader;
  struct Impl;
  PageStore(std::unique_ptr<Impl> impl, PageReadOptions reads);

  const std::unique_ptr<Impl> impl_;
  mutable PageFetcher fetcher_;
};

}  // namespace paramo
