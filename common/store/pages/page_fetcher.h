// Reads scattered pages of many files, with many reads in flight.
//
// RocksDB's MultiGet reads one file after another, and the pages of a fetch lie
// in many. So this reads their blocks by offset and verifies them itself. It
// asks RocksDB for a page that fails, and only RocksDB reports errors.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <vector>

#include "absl/functional/function_ref.h"
#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/base/mutex.h"
#include "common/store/pages/read_queue.h"

namespace paramo {

class CachePlan;
class PageFile;
class PageMap;
class PageStore;

struct PageReadOptions {
  // Bypasses the page cache for all files, if the file system and the kernel
  // allow it.
  bool direct = false;
  // Decorates each queue, for example to count its reads. May be null.
  std::function<std::unique_ptr<ReadQueue>(std::unique_ptr<ReadQueue>)>
      wrap_queue = nullptr;
};

// Owned by a PageStore. Threads: any; it keeps a buffer of 512 KiB for each
// call that has run at the same time.
class PageFetcher {
 public:
  PageFetcher(const PageStore& store, std::shared_ptr<CachePlan> cache,
              PageReadOptions options);
  ~PageFetcher();

  struct Address {
    const PageFile* file = nullptr;  // null if the file is lost
    uint64_t file_id = 0;
    uint32_t page = 0;
  };
  // `page` is valid during the call.
  // Errors: DATA_LOSS  the page is missing or damaged; others of the disk
  using Visit = absl::FunctionRef<void(
      size_t index, const absl::StatusOr<absl::string_view>& page)>;

  // Visits each page once, in any order. The caller keeps the files alive.
  void Fetch(std::span<const Address> pages, Visit visit);

  struct OpenFile {
    const PageMap* map = nullptr;  // null if only RocksDB can read the file
    int fd = -1;
    bool direct = false;
  };
  enum class Use { kFetch, kScan };
  // The result is valid as long as `file`, which may be null.
  OpenFile Open(const PageFile* file, Use use) const;

  // Does any number of direct reads, with many in flight together.
  void ReadDirectly(std::span<FileRead> reads);

  // The pages requested since opening, and those that RocksDB had to read.
  uint64_t reads() const { return reads_.load(std::memory_order_relaxed); }
  uint64_t slow_reads() const {
    return slow_reads_.load(std::memory_order_relaxed);
  }

 private:
  class Batch;

  std::unique_ptr<Batch> TakeBatch();
  void ReadThroughRocks(const Address& address, size_t index, Visit visit);

  const PageStore& store_;
  const std::shared_ptr<CachePlan> cache_;  // shared with the files
  const PageReadOptions options_;
  std::atomic<uint64_t> reads_{0};  // statistics: relaxed
  std::atomic<uint64_t> slow_reads_{0};

  Mutex mu_;
  std::vector<std::unique_ptr<Batch>> idle_ ABSL_GUARDED_BY(mu_);
};

}  // namespace paramo
