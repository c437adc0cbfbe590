#include "server/table/block.h"

#include <sys/mman.h>

#include <algorithm>
#include <cstdint>
#include <cstring>
#include <utility>
#include <vector>

#include <gtest/gtest.h>

#include "absl/time/clock.h"
#include "common/base/random.h"

namespace paramo {
namespace {

constexpr size_t kHugePageBytes = size_t{2} << 20;

struct Filled {
  Block block;
  size_t bytes = 0;
  int fill = 0;

  bool Intact() const {
    const auto* at = reinterpret_cast<const unsigned char*>(block.get());
    return at[0] == fill && std::memcmp(at, at + 1, bytes - 1) == 0;
  }
};

Filled Make(size_t bytes, int fill) {
  Filled made = {AllocateBlock(bytes), bytes, fill};
  std::memset(made.block.get(), fill, bytes);
  return made;
}

// Sizes below, within and above what shares pages, coming and going.
TEST(Block, KeepsItsBytesWhileOthersComeAndGo) {
  BitGen gen(/*seed=*/5);
  std::vector<Filled> blocks;
  for (int i = 0; i < 2000; ++i) {
    const size_t bytes = 64 + (gen.Below(i % 50 == 0 ? 3 << 20 : 200 << 10));
    Filled made = Make(bytes, i % 256);
    ASSERT_EQ(reinterpret_cast<uintptr_t>(made.block.get()) % 64, 0u);
    if (blocks.size() < 60) {
      blocks.push_back(std::move(made));
      continue;
    }
    Filled& old = blocks[gen.Below(blocks.size())];
    ASSERT_TRUE(old.Intact()) << i;
    old = std::move(made);
    if (i % 100 == 0) ReleaseFreeBlocks();
  }
  for (const Filled& block : blocks) EXPECT_TRUE(block.Intact());
}

TEST(Block, SmallOnesShareAHugePage) {
  // 64 units, and what other blocks of this process have left free elsewhere.
  std::vector<Block> blocks;
  std::vector<uintptr_t> pages;
  for (int i = 0; i < 640; ++i) {
    blocks.push_back(AllocateBlock(kBlockUnitBytes));
    const auto address = reinterpret_cast<uintptr_t>(blocks.back().get());
    EXPECT_EQ(address % kBlockUnitBytes, 0u);  // which malloc does not give
    const uintptr_t page = address / kHugePageBytes;
    if (pages.empty() || pages.back() != page) pages.push_back(page);
  }
  EXPECT_LE(pages.size(), 11u);
}

TEST(Block, AFreeOneIsReleasedAlthoughItsPageIsInUse) {
  Filled gone = Make(kBlockUnitBytes, 1);
  const Filled kept = Make(kBlockUnitBytes, 2);
  std::byte* address = gone.block.get();
  gone.block.reset();
  ReleaseFreeBlocks();
  unsigned char resident = 1;
  ASSERT_EQ(mincore(address, 1, &resident), 0);
  EXPECT_EQ(resident & 1, 0);
  EXPECT_TRUE(kept.Intact());
}

// Who takes a new page does not wait until the kernel has cleared it.
TEST(Block, TheNextPageIsReady) {
  const auto is_ready = [] {
    const Block block = AllocateBlock(kHugePageBytes);
    std::vector<unsigned char> there(kHugePageBytes / 4096);
    EXPECT_EQ(mincore(block.get(), kHugePageBytes, there.data()), 0);
    return std::all_of(there.begin(), there.end(),
                       [](unsigned char page) { return (page & 1) != 0; });
  };
  const absl::Time late = absl::Now() + absl::Seconds(20);
  bool ready = false;
  while (!ready && absl::Now() < late) ready = is_ready();
  EXPECT_TRUE(ready);
}

}  // namespace
}  // namespace paramo
