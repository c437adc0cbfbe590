#include "server/table/memory/page_holes.h"

#include <sys/mman.h>

#include <algorithm>
#include <bit>

#include "common/base/check.h"

namespace paramo {

PageHoles::PageHoles(size_t system_page_bytes)
    : system_page_units_(
          std::max<size_t>(system_page_bytes / kBlockUnitBytes, 1)) {
  PARAMO_CHECK(kBlockPageBytes % system_page_bytes == 0);
}

void PageHoles::Add(std::byte* page) { pages_.emplace(page, Page()); }

void PageHoles::Remove(std::byte* page) {
  const bool had_holes = pages_.at(page).holes != 0;
  pages_.erase(page);
  if (had_holes) UpdateMarks(page);
}

void PageHoles::Release(std::byte* page, uint64_t free) {
  uint64_t& holes = pages_.at(page).holes;
  uint64_t added = KeepWholeSystemPages(free) & ~holes;
  if (added == 0) return;
  holes |= added;
  UpdateMarks(page);
  while (added != 0) {
    const size_t first = std::countr_zero(added);
    const size_t count = std::countr_one(added >> first);
    (void)madvise(page + first * kBlockUnitBytes, count * kBlockUnitBytes,
                  MADV_DONTNEED);
    added &= ~UnitMask(first, count);
  }
}

void PageHoles::Fill(std::byte* page, uint64_t units) {
  uint64_t& holes = pages_.at(page).holes;
  if (holes == 0) return;
  holes = KeepWholeSystemPages(holes & ~units);
  if (holes == 0) UpdateMarks(page);
}

uint64_t PageHoles::KeepWholeSystemPages(uint64_t units) const {
  for (size_t first = 0; first < 64; first += system_page_units_) {
    const uint64_t whole = UnitMask(first, system_page_units_);
    if ((units & whole) != whole) units &= ~whole;
  }
  return units;
}

void PageHoles::UpdateMarks(std::byte* page) {
  std::byte* region = page - reinterpret_cast<uintptr_t>(page) % kRegionBytes;
  const auto begin = pages_.lower_bound(region);
  const auto end = pages_.lower_bound(region + kRegionBytes);
  const bool has_holes = std::any_of(
      begin, end, [](const auto& entry) { return entry.second.holes != 0; });
  for (auto it = begin; it != end; ++it) {
    if (it->second.is_marked == has_holes) continue;
    it->second.is_marked = has_holes;
    // A kernel without huge pages refuses this, and also fills no holes.
    (void)madvise(it->first, kBlockPageBytes,
                  has_holes ? MADV_NOHUGEPAGE : MADV_HUGEPAGE);
  }
}

}  // namespace paramo
