// The members of PageStore, shared by page_store.cc (open, close),
// page_store_write.cc and page_reader.cc.
#pragma once

#include <array>
#include <atomic>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include <rocksdb/db.h>
#include <rocksdb/env.h>

#include "common/base/mutex.h"
#include "common/rocks/high_water_mark.h"
#include "common/store/big_endian.h"
#include "common/store/full_disk_listener_internal.h"
#include "common/store/pages/page_store.h"

namespace paramo {

// (file, page), big-endian, so that bytes sort as numbers do.
class PageKey {
 public:
  PageKey(uint64_t file, uint32_t page) {
    StoreBigEndian(file, bytes_.data());
    StoreBigEndian(page, bytes_.data() + sizeof(file));
  }
  rocksdb::Slice slice() const { return {bytes_.data(), bytes_.size()}; }

 private:
  std::array<char, 12> bytes_{};
};

// What RocksDB sets aside in a block for each page, and in all for the first.
inline constexpr size_t kPageEntryBytes = 31;
inline constexpr size_t kPageFramingBytes = kPageEntryBytes + 13;

struct ReleasedFiles {
  Mutex mu;
  std::vector<uint64_t> ids ABSL_GUARDED_BY(mu);
};

struct PageStore::Impl {
  explicit Impl(const std::string& mark_path) : mark(mark_path) {}
  ~Impl();

  // Fixed at open.
  bool has_row_layout = false;
  DamageHandler on_damage;
  std::string sst_dir;  // where files wait for their commit; same file system
  std::unique_ptr<rocksdb::Env> sst_env;
  rocksdb::Options page_options;
  rocksdb::Options aligned_page_options;  // only for writing
  rocksdb::Options entry_options;
  bool takes_direct_writes = false;
  // Shared with the database.
  const std::shared_ptr<FullDiskListener> full_disk =
      std::make_shared<FullDiskListener>();
  rocksdb::DB* db = nullptr;
  rocksdb::ColumnFamilyHandle* default_cf = nullptr;  // always empty
  rocksdb::ColumnFamilyHandle* pages_cf = nullptr;    // or that of the rows
  rocksdb::ColumnFamilyHandle* entries_cf = nullptr;
  std::map<uint64_t, std::shared_ptr<const PageFile>> found_files;
  const std::shared_ptr<ReleasedFiles> released =
      std::make_shared<ReleasedFiles>();
  const std::shared_ptr<CachePlan> cache = std::make_shared<CachePlan>();

  std::optional<bool> can_read_directly;  // tested when SetCacheBytes needs it

  std::atomic<uint64_t> next_file{1};  // relaxed: it only has to be unique

  Mutex paths_mu;
  std::map<uint64_t, std::string> paths ABSL_GUARDED_BY(paths_mu);  // by file

  // Serializes commits and deletions. RocksDB 7.8 aborts if the files of the
  // pages change during an ingestion.
  Mutex write_mu;
  HighWaterMark mark;  // used under write_mu once the store is open
};

}  // namespace paramo
