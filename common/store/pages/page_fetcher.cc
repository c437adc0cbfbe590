#include "common/store/pages/page_fetcher.h"

#include <array>
#include <optional>
#include <span>
#include <utility>

#include "common/base/slice.h"
#include "common/store/pages/page_map.h"
#include "common/store/pages/page_reader.h"
#include "common/store/pages/page_store.h"
#include "common/store/pages/sst_format.h"

namespace paramo {

// The reads that are in flight together, and their buffer.
class PageFetcher::Batch {
 public:
  using VisitBlock = absl::FunctionRef<void(size_t, absl::string_view block)>;

  explicit Batch(const PageReadOptions& options) : options_(options) {}

  // Returns false if the buffer has no room for the block.
  bool TryAdd(size_t index, const OpenFile& file, sst::BlockRange block) {
    const size_t skipped = file.direct ? block.offset % kDiskBlockBytes : 0;
    const size_t room = RoundUpToDiskBlock(skipped + block.bytes);
    if (room == 0 || used_ + room > buffer_->bytes.size()) return false;
    Reads& group = file.direct ? direct_ : cached_;
    if (group.queue == nullptr) group.queue = MakeQueue(file.direct);
    group.reads.push_back(
        {.fd = file.fd,
         .offset = block.offset - skipped,
         .buffer = {&buffer_->bytes[used_], file.direct ? room : block.bytes}});
    group.blocks.push_back({index, skipped, block.bytes});
    used_ += room;
    return true;
  }

  // Reads the blocks and empties the batch. A failed read gives a short block.
  // The cached blocks are visited while the disk reads the others.
  void Read(VisitBlock visit) {
    direct_.Start();
    cached_.Start();
    cached_.Finish(visit);
    direct_.Finish(visit);
    used_ = 0;
  }

  void ReadDirectly(std::span<FileRead> reads) {
    if (direct_.queue == nullptr) direct_.queue = MakeQueue(/*direct=*/true);
    direct_.queue->Start(reads);
    direct_.queue->Wait(reads);
  }

 private:
  struct Block {
    size_t index;  // of the caller
    size_t begin;  // in its read
    size_t bytes;
  };
  struct Reads {
    void Start() {
      if (!reads.empty()) queue->Start(std::span(reads));
    }
    void Finish(VisitBlock visit) {
      if (!reads.empty()) queue->Wait(std::span(reads));
      for (size_t i = 0; i < reads.size(); ++i) {
        const Block& block = blocks[i];
        const absl::string_view read(reads[i].buffer.data(),
                                     reads[i].bytes_read);
        visit(block.index, absl::ClippedSubstr(read, block.begin, block.bytes));
      }
      reads.clear();
      blocks.clear();
    }

    std::unique_ptr<ReadQueue> queue;
    std::vector<FileRead> reads;
    std::vector<Block> blocks;  // one for each read
  };
  struct alignas(kDiskBlockBytes) Buffer {
    std::array<char, kReadsInFlightMax * kDiskBlockBytes> bytes;
  };

  // If AIO contexts run out, the other queue does direct reads one at a time.
  std::unique_ptr<ReadQueue> MakeQueue(bool direct) const {
    std::unique_ptr<ReadQueue> queue;
    if (direct) queue = MakeDirectReadQueue().value_or(nullptr);
    if (queue == nullptr) queue = MakeCachedReadQueue();
    if (options_.wrap_queue) queue = options_.wrap_queue(std::move(queue));
    return queue;
  }

  const PageReadOptions& options_;
  const std::unique_ptr<Buffer> buffer_ =
      std::make_unique_for_overwrite<Buffer>();
  size_t used_ = 0;
  Reads cached_;
  Reads direct_;
};

PageFetcher::PageFetcher(const PageStore& store,
                         std::shared_ptr<CachePlan> cache,
                         PageReadOptions options)
    : store_(store), cache_(std::move(cache)), options_(std::move(options)) {}

PageFetcher::~PageFetcher() = default;

void PageFetcher::Fetch(std::span<const Address> pages, Visit visit) {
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
  std::vector<OpenFile> files(pages.size());
  for (size_t i = 0; i < pages.size(); ++i) {
    const bool same_file = i > 0 && pages[i].file == pages[i - 1].file;
    files[i] = same_file ? files[i - 1] : Open(pages[i].file, Use::kFetch);
    if (files[i].map != nullptr) files[i].map->Prefetch(pages[i].page);
  }
  std::unique_ptr<Batch> batch = TakeBatch();
  for (size_t i = 0; i < pages.size(); ++i) {
    const PageMap* map = files[i].map;
    if (const auto block = map ? map->Find(pages[i].page) : std::nullopt) {
      if (batch->TryAdd(i, files[i], *block)) continue;
      batch->Read(on_block);
      if (batch->TryAdd(i, files[i], *block)) continue;
    }
    ReadThroughRocks(pages[i], i, visit);
  }
  batch->Read(on_block);
  MutexLock lock(mu_);
  idle_.push_back(std::move(batch));
}

void PageFetcher::ReadDirectly(std::span<FileRead> reads) {
  std::unique_ptr<Batch> batch = TakeBatch();
  for (size_t at = 0; at < reads.size(); at += kReadsInFlightMax) {
    batch->ReadDirectly(SliceUpTo(reads, at, kReadsInFlightMax));
  }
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
  return std::make_unique<Batch>(options_);
}

// A file gets its map at its first read. A scan does not make a file count as
// fetched, because it is also how resident tables are loaded.
PageFetcher::OpenFile PageFetcher::Open(const PageFile* file, Use use) const {
  if (file == nullptr) return {};
  MutexLock lock(file->map_mu_);
  if (file->cache_) {
    file->cache_->Review();
  } else if (use == Use::kFetch) {
    file->cache_.emplace(cache_, file->bytes(), cache_->Fits(file->bytes()));
  }
  const bool direct = file->cache_ ? !file->cache_->cached() : options_.direct;
  if (file->map_ == nullptr) {
    file->map_ =
        PageMap::TryOpen(store_.PathOf(file->id()), file->id(), direct);
  }
  const int fd = file->map_ == nullptr ? -1 : file->map_->Open(direct);
  if (fd < 0) return {};
  return {file->map_.get(), fd, direct};
}

void PageFetcher::ReadThroughRocks(const Address& address, size_t index,
                                   Visit visit) {
  slow_reads_.fetch_add(1, std::memory_order_relaxed);
  RocksPageReader reader(store_, {address, /*count=*/1}, /*buffer_bytes=*/0);
  visit(index, reader.Next());
}

}  // namespace paramo
