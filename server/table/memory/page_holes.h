// Returns parts of huge pages to the kernel, and keeps them returned.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>

#include "server/table/block.h"

namespace paramo {

// A set of a page's units is a mask with one bit for each unit.
inline constexpr size_t kBlockPageBytes = 64 * kBlockUnitBytes;

// `count` is 1 to 64.
constexpr uint64_t UnitMask(size_t first, size_t count) {
  return (~uint64_t{0} >> (64 - count)) << first;
}

// Knows the holes, or released units, in the block allocator's pages.
//
// Invariants:
//   1. A hole consists of whole system pages. The kernel rounds the length of a
//      release up, which would erase the next unit.
//   2. A page with a hole is marked MADV_NOHUGEPAGE. Otherwise khugepaged would
//      fill the hole within minutes.
//   3. The pages of a region lose that mark when its last hole is gone.
//
// Threads: one at a time.
class PageHoles {
 public:
  // Pages are marked by region, because neighbours with different marks are
  // separate mappings, and Linux allows 65,530. That many regions are 2 TiB.
  // The mark does not split a huge page that exists.
  static constexpr size_t kRegionBytes = 16 * kBlockPageBytes;

  // `system_page_bytes` is a power of two, at most kBlockPageBytes.
  explicit PageHoles(size_t system_page_bytes);

  // `page` is aligned, is marked MADV_HUGEPAGE, and stays mapped until Remove.
  void Add(std::byte* page);
  void Remove(std::byte* page);

  // `free` has all free units of the page, including those released before.
  void Release(std::byte* page, uint64_t free);
  // Records that these units are in use.
  void Fill(std::byte* page, uint64_t units);

 private:
  struct Page {
    uint64_t holes = 0;
    bool is_marked = false;
  };

  uint64_t KeepWholeSystemPages(uint64_t units) const;
  void UpdateMarks(std::byte* page);

  const size_t system_page_units_;  // 1 if a system page is smaller than a unit
  std::map<std::byte*, Page> pages_;
};

}  // namespace paramo
