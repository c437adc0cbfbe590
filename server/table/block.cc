#include "server/table/block.h"

#include <pthread.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cstdint>
#include <cstdlib>
#include <map>
#include <set>
#include <thread>
#include <utility>

#include "common/base/check.h"
#include "common/base/mutex.h"
#include "server/table/memory/page_holes.h"

namespace paramo {
namespace {

constexpr size_t kPageBytes = kBlockPageBytes;
constexpr uint64_t kAllFree = ~uint64_t{0};

// The first of `count` units in a row that are free; 64 if there are none.
size_t FindUnits(uint64_t free, size_t count) {
  // Bit i stays while the units behind it are free too.
  for (size_t left = count - 1; left > 0 && free != 0; --left) {
    free &= free >> 1;
  }
  return free == 0 ? 64 : static_cast<size_t>(__builtin_ctzll(free));
}

// A thread has the next page ready: the kernel clears it at the first touch,
// which takes 0.3 ms, and ten times that where a host has yet to give the
// memory. No push is to wait for it.
class HugePages {
 public:
  HugePages() : holes_(sysconf(_SC_PAGESIZE)) {
    std::thread([this] { KeepOneReady(); }).detach();
  }

  std::byte* Take(size_t count) {
    MutexLock lock(mu_);
    for (auto& [page, free] : open_) {
      const size_t first = FindUnits(free, count);
      if (first < 64) return TakeFrom(page, free, first, count);
    }
    std::byte* page = std::exchange(ready_, nullptr);
    if (page == nullptr) page = MapPage();
    taken_.NotifyOne();
    holes_.Add(page);
    return TakeFrom(page, open_[page] = kAllFree, 0, count);
  }

  void Free(std::byte* block, size_t count) {
    const size_t offset = OffsetOf(block);
    std::byte* page = block - offset;
    MutexLock lock(mu_);
    uint64_t& free = open_[page];  // none if the page was full
    free |= UnitMask(offset / kBlockUnitBytes, count);
    if (free != kAllFree) {
      unreleased_.insert(page);
      return;
    }
    open_.erase(page);
    unreleased_.erase(page);
    holes_.Remove(page);
    munmap(page, kPageBytes);
  }

  // Releases the free units of one page. Returns false if none is left.
  bool ReleaseSome() {
    MutexLock lock(mu_);
    if (unreleased_.empty()) return false;
    std::byte* page = unreleased_.extract(unreleased_.begin()).value();
    const auto open = open_.find(page);
    if (open != open_.end()) holes_.Release(page, open->second);
    return true;
  }

 private:
  std::byte* TakeFrom(std::byte* page, uint64_t& free, size_t first,
                      size_t count) ABSL_EXCLUSIVE_LOCKS_REQUIRED(mu_) {
    free &= ~UnitMask(first, count);
    holes_.Fill(page, UnitMask(first, count));
    if (free == 0) open_.erase(page);
    return page + first * kBlockUnitBytes;
  }

  void KeepOneReady() {
    pthread_setname_np(pthread_self(), "memory");
    while (true) {
      std::byte* page = MapPage();
      for (size_t at = 0; at < kPageBytes; at += 4096) page[at] = std::byte{0};
      MutexLock lock(mu_);
      ready_ = page;
      while (ready_ != nullptr) taken_.Wait(mu_);
    }
  }

  // Under another page that is aligned there is room for one that is, and the
  // kernel joins both; else twice as much holds an aligned one.
  static std::byte* MapPage() {
    std::byte* page = Map(kPageBytes);
    if (OffsetOf(page) != 0) {
      munmap(page, kPageBytes);
      std::byte* start = Map(2 * kPageBytes);
      const size_t before = (kPageBytes - OffsetOf(start)) % kPageBytes;
      page = start + before;
      if (before > 0) munmap(start, before);
      munmap(page + kPageBytes, kPageBytes - before);
    }
    // A refusal costs speed, nothing else.
    (void)madvise(page, kPageBytes, MADV_HUGEPAGE);
    return page;
  }

  static std::byte* Map(size_t bytes) {
    void* mapped = mmap(nullptr, bytes, PROT_READ | PROT_WRITE,
                        MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    // Linux overcommits: this fails only when the address space is exhausted,
    // and then nothing sensible is left to do.
    PARAMO_CHECK(mapped != MAP_FAILED);
    return static_cast<std::byte*>(mapped);
  }

  static size_t OffsetOf(const std::byte* address) {
    return reinterpret_cast<uintptr_t>(address) % kPageBytes;
  }

  Mutex mu_;
  CondVar taken_;
  std::byte* ready_ ABSL_GUARDED_BY(mu_) = nullptr;
  // Pages with room, and a bit for each unit that is free.
  std::map<std::byte*, uint64_t> open_ ABSL_GUARDED_BY(mu_);
  // Pages in which units were freed since their last release.
  std::set<std::byte*> unreleased_ ABSL_GUARDED_BY(mu_);
  PageHoles holes_ ABSL_GUARDED_BY(mu_);
};

// One for the process, as malloc's heap is, and like that never destroyed.
HugePages& Pages() {
  static auto* pages = new HugePages;
  return *pages;
}

constexpr size_t UnitsOf(size_t bytes) {
  return (bytes + kBlockUnitBytes - 1) / kBlockUnitBytes;
}
constexpr bool IsOfPages(size_t bytes) {
  return bytes >= kBlockUnitBytes / 2 && bytes <= kPageBytes;
}

}  // namespace

Block AllocateBlock(size_t bytes) {
  std::byte* block = IsOfPages(bytes)
                         ? Pages().Take(UnitsOf(bytes))
                         : static_cast<std::byte*>(
                               std::aligned_alloc(64, (bytes + 63) / 64 * 64));
  PARAMO_CHECK(block != nullptr);
  return Block(block, {bytes});
}

size_t RoundUpToBlock(size_t bytes) {
  return IsOfPages(bytes) ? UnitsOf(bytes) * kBlockUnitBytes : bytes;
}

void ReleaseFreeBlocks() {
  while (Pages().ReleaseSome()) {
  }
}

void FreeBlock::operator()(std::byte* block) const {
  if (!IsOfPages(bytes)) return std::free(block);
  Pages().Free(block, UnitsOf(bytes));
}

}  // namespace paramo
