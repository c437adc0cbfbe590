// A split block Bloom filter over the keys of a run (Putze, Sanders, Singler
// 2007). Filters exist only in memory; a server rebuilds them when it starts.
#pragma once

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>

#include "common/base/ids.h"
#include "common/base/random.h"

namespace paramo {

// False positives: 0.13 % at 16 bits per key, 1.3 % at 10 and 20 % at 5.
// Copies share their bits, so a lookup finds a run's filter without a further
// cache miss. Threads: one while keys are added, then any.
class KeyFilter {
 public:
  KeyFilter() = default;  // accepts every key, and takes no memory
  explicit KeyFilter(size_t bytes) { Allocate(BlocksFor(bytes)); }

  // Salted, because the keys of a shard agree in the routing hash.
  static uint64_t HashOf(Key key) { return Mix64(key ^ 0x6a09e667f3bcc909); }

  void Add(uint64_t hash) {
    Block& block = blocks_.get()[IndexOf(hash)];
    for (size_t i = 0; i < kWords; ++i) block.words[i] |= BitOf(hash, i);
  }

  bool MayContain(uint64_t hash) const {
    if (count_ == 0) return true;
    const Block& block = blocks_.get()[IndexOf(hash)];
    uint32_t missing = 0;
    for (size_t i = 0; i < kWords; ++i) {
      missing |= BitOf(hash, i) & ~block.words[i];
    }
    return missing == 0;
  }

  [[gnu::always_inline]] void Prefetch(uint64_t hash) const {
    __builtin_prefetch(blocks_.get() + IndexOf(hash));
  }

  // The same keys in half the memory. A filter that cannot be halved becomes
  // one block that accepts every key.
  KeyFilter Folded() const {
    KeyFilter half(0);
    if (count_ % 2 != 0) {
      half.blocks_.get()[0].words.fill(~uint32_t{0});
      return half;
    }
    half.Allocate(count_ / 2);
    for (size_t at = 0; at < count_; ++at) {
      for (size_t i = 0; i < kWords; ++i) {
        half.blocks_.get()[at / 2].words[i] |= blocks_.get()[at].words[i];
      }
    }
    return half;
  }

  size_t bytes() const { return count_ * sizeof(Block); }

 private:
  static constexpr size_t kWords = 8;
  struct alignas(32) Block {
    std::array<uint32_t, kWords> words{};
  };

  // A multiple of 8 blocks can be folded three times.
  static size_t BlocksFor(size_t bytes) {
    const size_t blocks = bytes / sizeof(Block) + 1;
    return blocks < 8 ? blocks : (blocks + 7) / 8 * 8;
  }

  // Multiply-shift maps the hashes of blocks 2i and 2i + 1 to block i of a
  // filter of half the size.
  size_t IndexOf(uint64_t hash) const { return (hash >> 32) * count_ >> 32; }

  static uint32_t BitOf(uint64_t hash, size_t word) {
    static constexpr std::array<uint32_t, kWords> kOdd = {
        0x9e3779b1, 0x85ebca77, 0xc2b2ae3d, 0x27d4eb2f,
        0x165667b1, 0xcc9e2d51, 0x1b873593, 0x7feb352d};
    return uint32_t{1} << (static_cast<uint32_t>(hash) * kOdd[word] >> 27);
  }

  void Allocate(size_t count) {
    blocks_ = std::make_shared<Block[]>(count);
    count_ = count;
  }

  std::shared_ptr<Block[]> blocks_;  // shared by the copies of a run
  size_t count_ = 0;
};

}  // namespace paramo
