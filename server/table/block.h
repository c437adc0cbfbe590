// Memory for rows and indexes, in huge pages. A server has one arena and one
// index per table and shard, most of them smaller than such a page; so their
// blocks share pages, whichever shard they are of.
#pragma once

#include <cstddef>
#include <memory>

namespace paramo {

// What the blocks of a huge page are made of.
inline constexpr size_t kBlockUnitBytes = size_t{32} << 10;

struct FreeBlock {
  size_t bytes = 0;
  void operator()(std::byte* block) const;
};
using Block = std::unique_ptr<std::byte, FreeBlock>;

// Uninitialised memory, 64-byte aligned: whole units of a huge page. Below half
// a unit, and above a page (no row is that wide; crafted keys can make an index
// ask for it), it comes from malloc. Threads: any.
Block AllocateBlock(size_t bytes);

// The memory that a block of `bytes` takes.
size_t RoundUpToBlock(size_t bytes);

// Returns the free units of partly used huge pages to the kernel. That splits
// the pages, which makes their rows slower to reach.
void ReleaseFreeBlocks();

}  // namespace paramo
