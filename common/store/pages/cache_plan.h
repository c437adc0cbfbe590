// Decides which row files use the kernel's page cache. A read that misses the
// cache takes four times the processor time of a direct read, so the files that
// do not fit bypass the cache.
#pragma once

#include <atomic>
#include <cstdint>
#include <memory>

namespace paramo {

// Only the files whose rows are fetched count. A new file is cached if it fits
// beside the others. An older file enters the cache only if all files fit,
// because each of its pages would miss once.
//
// It does no I/O. Threads: any. The counts are relaxed, because a decision
// on an outdated count costs only speed.
class CachePlan {
 public:
  // Counts one file for as long as it exists. Threads: one at a time.
  class File {
   public:
    File(std::shared_ptr<CachePlan> plan, uint64_t bytes, bool cached);
    ~File();
    File(const File&) = delete;
    File& operator=(const File&) = delete;

    bool cached() const { return cached_; }
    // Follows a change of the room or of the other files.
    void Review();

   private:
    void SetCached(bool cached);

    const std::shared_ptr<CachePlan> plan_;  // shared with the store
    const uint64_t bytes_;
    bool cached_ = false;
  };

  void SetRoom(uint64_t bytes) {
    room_.store(bytes, std::memory_order_relaxed);
  }
  // Whether a further file of this size would be cached.
  bool Fits(uint64_t bytes) const {
    return cached_bytes() + bytes <= room() && room() > 0;
  }

  uint64_t cached_bytes() const {
    return cached_bytes_.load(std::memory_order_relaxed);
  }
  uint64_t direct_bytes() const {
    return direct_bytes_.load(std::memory_order_relaxed);
  }

 private:
  uint64_t room() const { return room_.load(std::memory_order_relaxed); }
  std::atomic<uint64_t>& BytesOf(bool cached) {
    return cached ? cached_bytes_ : direct_bytes_;
  }

  std::atomic<uint64_t> room_{UINT64_MAX};
  std::atomic<uint64_t> cached_bytes_{0};
  std::atomic<uint64_t> direct_bytes_{0};
};

}  // namespace paramo
