#include "server/table/block.h"

#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cstdint>
#include <cstring>
#include <fstream>
#include <sstream>
#include <string>
#include <utility>
#include <vector>

#include <gtest/gtest.h>

#include "absl/time/clock.h"
#include "common/base/random.h"
#include "server/table/memory/page_holes.h"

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

bool KernelHasHugePages() {
  return access("/sys/kernel/mm/transparent_hugepage", F_OK) == 0;
}

// Whether the mapping at `address` is marked MADV_NOHUGEPAGE.
bool RefusesHugePages(const std::byte* address) {
  const auto wanted = reinterpret_cast<uintptr_t>(address);
  std::ifstream maps("/proc/self/smaps");
  bool is_inside = false;
  for (std::string line; std::getline(maps, line);) {
    uintptr_t begin = 0, end = 0;
    char dash = 0;
    if (std::istringstream(line) >> std::hex >> begin >> dash >> end &&
        dash == '-') {
      is_inside = begin <= wanted && wanted < end;
    } else if (is_inside && line.starts_with("VmFlags:")) {
      return line.find(" nh") != std::string::npos;
    }
  }
  return false;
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
  Filled gone = Make(kHugePageBytes - kBlockUnitBytes, 1);
  const Filled kept = Make(kBlockUnitBytes, 2);
  std::byte* address = gone.block.get();
  gone.block.reset();
  ReleaseFreeBlocks();
  unsigned char resident = 1;
  ASSERT_EQ(mincore(address, 1, &resident), 0);
  EXPECT_EQ(resident & 1, 0);
  EXPECT_TRUE(kept.Intact());
  EXPECT_EQ(RefusesHugePages(address), KernelHasHugePages());

  const Block again = AllocateBlock(gone.bytes);
  ASSERT_EQ(again.get(), address);
  EXPECT_FALSE(RefusesHugePages(address));
}

// Who takes a new page does not wait until the kernel has cleared it.
TEST(Block, TheNextPageIsReady) {
  const auto is_ready = [] {
    const Block block = AllocateBlock(kHugePageBytes);
    std::vector<unsigned char> there(kHugePageBytes / getpagesize());
    EXPECT_EQ(mincore(block.get(), kHugePageBytes, there.data()), 0);
    return std::all_of(there.begin(), there.end(),
                       [](unsigned char page) { return (page & 1) != 0; });
  };
  const absl::Time late = absl::Now() + absl::Seconds(20);
  bool ready = false;
  while (!ready && absl::Now() < late) ready = is_ready();
  EXPECT_TRUE(ready);
}

class PageHolesTest : public testing::Test {
 protected:
  static constexpr size_t kRegionBytes = PageHoles::kRegionBytes;

  ~PageHolesTest() override { munmap(mapped_, 3 * kRegionBytes); }
  void SetUp() override { ASSERT_NE(mapped_, MAP_FAILED); }

  // Pages 0 to 15 are one region.
  std::byte* Page(size_t index) const {
    return static_cast<std::byte*>(mapped_) + index * kBlockPageBytes +
           -reinterpret_cast<uintptr_t>(mapped_) % kRegionBytes;
  }

  void* mapped_ = mmap(nullptr, 3 * kRegionBytes, PROT_READ | PROT_WRITE,
                       MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
};

// Invariant 1. A unit that reads as zero was released.
TEST_F(PageHolesTest, ReleasesExactlyTheFreeSystemPagesOfAnySize) {
  BitGen gen(/*seed=*/7);
  const auto unit = [&](size_t i) { return Page(0) + i * kBlockUnitBytes; };
  for (size_t bytes = getpagesize(); bytes <= 256 << 10; bytes *= 2) {
    const size_t units = std::max<size_t>(bytes / kBlockUnitBytes, 1);
    PageHoles holes(bytes);
    holes.Add(Page(0));
    std::memset(Page(0), 1, kBlockPageBytes);
    uint64_t free = 0;
    for (int round = 0; round < 200; ++round) {
      const size_t taken = gen.Below(64);
      free &= ~UnitMask(taken, 1);
      holes.Fill(Page(0), UnitMask(taken, 1));
      // A write makes its whole system page resident.
      std::memset(unit(taken / units * units), 1, units * kBlockUnitBytes);
      free |= UnitMask(gen.Below(62), 3);
      holes.Release(Page(0), free);
      for (size_t i = 0; i < 64; ++i) {
        const uint64_t whole = UnitMask(i / units * units, units);
        ASSERT_EQ(*unit(i) == std::byte{0}, (free & whole) == whole)
            << "page size " << bytes << ", round " << round << ", unit " << i;
      }
    }
  }
}

// Invariants 2 and 3.
TEST_F(PageHolesTest, MarksARegionUntilItsLastHoleIsGone) {
  PageHoles holes(getpagesize());
  for (size_t index : {0, 1, 15, 16}) holes.Add(Page(index));
  holes.Release(Page(0), UnitMask(0, 16));
  holes.Release(Page(1), UnitMask(0, 16));
  holes.Fill(Page(0), UnitMask(0, 16));
  holes.Fill(Page(1), UnitMask(0, 8));
  for (size_t index : {0, 1, 15}) {
    EXPECT_EQ(RefusesHugePages(Page(index)), KernelHasHugePages());
  }
  EXPECT_FALSE(RefusesHugePages(Page(2)));  // not the allocator's
  EXPECT_FALSE(RefusesHugePages(Page(16)));

  holes.Remove(Page(1));
  EXPECT_FALSE(RefusesHugePages(Page(0)));
  EXPECT_FALSE(RefusesHugePages(Page(15)));
}

}  // namespace
}  // namespace paramo
