#include "common/store/pages/page_fetcher.h"

#include <array>
#include <optional>
#include <utility>

#include "common/store/pages/page_map.h"
#include "common/store/pages/page_store.h"
#include "common/store/pages/sst_format.h"

namespace paramo {

// The reads that are in flight together, and their buffer.
class PageFetcher::Batch {
 public:
  Batch(std::unique_ptr<ReadQueue> queue, bool direct)
      : queue_(std::move(queue)), direct_(direct) {}

  // Returns false if the buffer has no room for the block.
  bool TryAdd(size_t index, int fd, sst::BlockRange block) {
    const size_t skipped = direct_ ? block.offset % kDiskBlockBytes : 0;
    const size_t room = RoundUpToDiskBlock(skipped + block.bytes);
    if (room == 0 || used_ + room > buffer_->bytes.size()) return false;
    reads_.push_back(
        {.fd = fd,
         .offset = block.offset - skipped,
         .buffer = {&buffer_->bytes[used_], direct_ ? room : block.bytes}});
    blocks_.push_back({index, skipped, block.bytes});
    used_ += room;
    return true;
  }

  // Reads the blocks and empties the batch. A failed read gives a short block.
  void Read(absl::FunctionRef<void(size_t, absl::string_view block)> visit) {
    if (reads_.empty()) return;
    queue_->Start(absl::MakeSpan(reads_));
    queue_->Wait(absl::MakeSpan(reads_));
    for (size_t i = 0; i < reads_.size(); ++i) {
      const Block& block = blocks_[i];
      const absl::string_view read(reads_[i].buffer.data(),
                                   reads_[i].bytes_read);
      visit(block.index, absl::ClippedSubstr(read, block.begin, block.bytes));
    }
    reads_.clear();
    blocks_.clear();
    used_ = 0;
  }

 private:
  struct Block {
    size_t index;  // of the caller
    size_t begin;  // in its read
    size_t bytes;
  };
  struct alignas(kDiskBlockBytes) Buffer {
    std::array<char, kReadsInFlightMax * kDiskBlockBytes> bytes;
  };

  const std::unique_ptr<ReadQueue> queue_;
  const bool direct_;
  const std::unique_ptr<Buffer> buffer_ =
      std::make_unique_for_overwrite<Buffer>();
  size_t used_ = 0;
  std::vector<FileRead> reads_;
  std::vector<Block> blocks_;  // one for each read
};

PageFetcher::PageFetcher(const PageStore& store, PageReadOptions options)
    : store_(store), options_(std::move(options)) {}

PageFetcher::~PageFetcher() = default;

void PageFetcher::Fetch(absl::Span<const Address> pages, Visit visit) {
  reads_.fetch_add(pages.size(), std::memory_order_relaxed);
  const auto on_block = [&](size_t index, absl::string_view bytes) {
    const Address& address = pages[index];
    const auto block = sst::VerifyBlock(bytes);
    const auto page = block
                          ? sst::FindPage(*block, address.file_id, address.page)
                          : std::nullopt;
    if (page) return visit(index, *page);
    ReadThroughRocks(address, index, visit);
  };
  std::vector<const PageMap*> maps(pages.size());
  for (size_t i = 0; i < pages.size(); ++i) {
    const bool same_file = i > 0 && pages[i].file == pages[i - 1].file;
    maps[i] = same_file ? maps[i - 1] : TryMap(pages[i].file);
    if (maps[i] != nullptr) maps[i]->Prefetch(pages[i].page);
  }
  std::unique_ptr<Batch> batch = TakeBatch();
  for (size_t i = 0; i < pages.size(); ++i) {
    const PageMap* map = maps[i];
    if (const auto block = map ? map->Find(pages[i].page) : std::nullopt) {
      if (batch->TryAdd(i, map->fd(), *block)) continue;
      batch->Read(on_block);
      if (batch->TryAdd(i, map->fd(), *block)) continue;
    }
    ReadThroughRocks(pages[i], i, visit);
  }
  batch->Read(on_block);
  MutexLock lock(mu_);
  idle_.push_back(std::move(batch));
}

std::unique_ptr<PageFetcher::Batch> PageFetcher::TakeBatch() {
  {
    MutexLock lock(mu_);
    if (!idle_.empty()) {
      std::unique_ptr<Batch> batch = std::move(idle_.back());
      idle_.pop_back();
      return batch;
    }
  }
  // If AIO contexts run out, the other queue does direct reads one at a time.
  std::unique_ptr<ReadQueue> queue;
  if (options_.direct) queue = MakeDirectReadQueue().value_or(nullptr);
  if (queue == nullptr) queue = MakeCachedReadQueue();
  if (options_.wrap_queue) queue = options_.wrap_queue(std::move(queue));
  return std::make_unique<Batch>(std::move(queue), options_.direct);
}

// A file gets its map at its first fetch, so resident tables need none.
const PageMap* PageFetcher::TryMap(const PageFile* file) const {
  if (file == nullptr) return nullptr;
  MutexLock lock(file->map_mu_);
  if (file->map_ != nullptr) return file->map_.get();
  for (const PageStore::FileInfo& info : store_.ListFiles()) {
    if (info.id != file->id()) continue;
    file->map_ = PageMap::TryOpen(info.path, info.id, options_.direct);
  }
  return file->map_.get();
}

void PageFetcher::ReadThroughRocks(const Address& address, size_t index,
                                   Visit visit) {
  slow_reads_.fetch_add(1, std::memory_order_relaxed);
  const std::unique_ptr<PageReader> reader = store_.ReadPages(
      address.file_id, address.page, /*pages=*/1, /*readahead_bytes=*/0);
  visit(index, reader->Next());
}

}  // namespace paramo
