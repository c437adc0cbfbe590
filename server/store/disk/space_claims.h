// Counts the disk space that the files under construction are still going to
// take, so that two writers do not both rely on the same free space.
#pragma once

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <functional>

namespace paramo {

// Tells whether the disk has room for this many more bytes. Null: always.
using HasDiskRoom = std::function<bool(uint64_t bytes)>;

// Outlives its claims. Threads: any.
class SpaceClaims {
 public:
  // The space of one writer. Threads: one at a time.
  class Claim {
   public:
    explicit Claim(SpaceClaims& claims) : total_(claims.total_) {}
    ~Claim() { Release(bytes_); }
    Claim(const Claim&) = delete;
    Claim& operator=(const Claim&) = delete;

    void Add(uint64_t bytes) {
      total_ += bytes;
      bytes_ += bytes;
    }

    // Adds the bytes if the disk has room for them beside all other claims.
    bool TryAdd(uint64_t bytes, const HasDiskRoom& has_room) {
      uint64_t before = total_;
      do {
        if (has_room && !has_room(before + bytes)) return false;
      } while (!total_.compare_exchange_strong(before, before + bytes));
      bytes_ += bytes;
      return true;
    }

    // Call it for bytes that are written, since the free space shows those.
    void Release(uint64_t bytes) {
      bytes = std::min(bytes, bytes_);
      total_ -= bytes;
      bytes_ -= bytes;
    }

   private:
    std::atomic<uint64_t>& total_;
    uint64_t bytes_ = 0;
  };

  uint64_t total() const { return total_; }

 private:
  std::atomic<uint64_t> total_{0};  // sequentially consistent
};

}  // namespace paramo
