// Reads consecutive pages of a file, for merges, scans and loading.
#pragma once

#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"
#include "common/store/pages/page_fetcher.h"
#include "common/store/pages/sst_format.h"

namespace paramo {

class PageStore;

// The pages [first.page, first.page + count) of one file, which the caller
// keeps alive.
struct PageRange {
  PageFetcher::Address first;
  uint32_t count = 0;
};

// Reads through RocksDB, which copies each page twice but explains every error.
// It holds no iterator between calls, because an iterator keeps every file of
// the database on disk. Threads: one at a time.
class RocksPageReader {
 public:
  RocksPageReader(const PageStore& store, PageRange range, size_t buffer_bytes);

  // The result is valid until the next call.
  // Errors: DATA_LOSS  the page is missing or damaged
  absl::StatusOr<absl::string_view> Next();

 private:
  absl::Status Refill();

  const PageStore& store_;
  const uint64_t file_;
  const size_t buffer_bytes_;
  const uint32_t end_page_;
  uint32_t page_;  // the first one that is not in the buffer
  std::string buffer_;
  std::vector<size_t> ends_;  // of the pages in buffer_
  size_t next_ = 0;           // in ends_
};

// Reads the blocks by their offsets, verifies them, and returns the pages in
// place. From the first page that fails on, RocksDB reads instead.
// Threads: one at a time.
class PageReader {
 public:
  PageReader(const PageStore& store, PageRange range, size_t buffer_bytes);

  // Fills the buffers of new readers. Fetches keep the disk's queue long, and a
  // merge of small runs would otherwise wait in that queue once for each run.
  static void StartTogether(const PageStore& store,
                            std::span<PageReader* const> readers);

  // As RocksPageReader::Next.
  absl::StatusOr<absl::string_view> Next();

 private:
  struct Free {
    void operator()(char* bytes) const { std::free(bytes); }
  };

  std::optional<absl::string_view> TryNext();
  absl::string_view Read(sst::BlockRange block);
  FileRead PlanRefill(sst::BlockRange block);

  const PageStore& store_;
  const size_t buffer_bytes_;
  PageRange left_;
  const PageFetcher::OpenFile file_;
  std::optional<RocksPageReader> rocks_;

  std::unique_ptr<char, Free> buffer_;  // aligned for direct reads
  size_t capacity_ = 0;
  uint64_t offset_ = 0;     // of the buffer in the file
  absl::string_view read_;  // the part of the buffer that is filled
};

}  // namespace paramo
