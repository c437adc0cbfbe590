#include "worker/data/uses/uses_index.h"

#include <algorithm>
#include <array>
#include <cstring>

#include "common/base/status.h"
#include "worker/data/uses/key_parts.h"

namespace paramo {
namespace {

// Small, because a worker that takes over data opens further indexes.
constexpr size_t kIndexBytesInMemory = size_t{1} << 20;
constexpr size_t kSlotsPerWrite = 8192;  // SpillBuffer copies each write
constexpr size_t kSearchesAtOnce = 32;   // their cache misses overlap

}  // namespace

UsesIndex::UsesIndex(const std::string& cache_dir, uint64_t parts)
    : part_count_(parts), slots_(cache_dir, kIndexBytesInMemory) {}

absl::Status UsesIndex::AddPart(std::span<const UsedKey> keys) {
  const auto is_listed = [](const UsedKey& key) {
    return key.uses != KeyUses();
  };
  const uint64_t homes = 2 * std::ranges::count_if(keys, is_listed) + 1;
  std::vector<Slot> table(homes + 1);
  for (const UsedKey& key : keys) {
    if (!is_listed(key)) continue;
    size_t at = SlotInPart(key.key, part_count_, homes);
    while (table[at].uses() != KeyUses()) ++at;
    table[at] = {key.key, key.uses.now, key.uses.earlier, key.uses.weight};
    if (at + 1 == table.size()) table.emplace_back();
  }
  parts_.push_back({slots_.size(), homes});
  for (std::span<const Slot> rest = table; !rest.empty();) {
    const auto some = rest.first(std::min(rest.size(), kSlotsPerWrite));
    PARAMO_RETURN_IF_ERROR(slots_.Append(some.data(), some.size_bytes()));
    rest = rest.subspan(some.size());
  }
  return absl::OkStatus();
}

absl::Status UsesIndex::Find(std::span<const uint64_t> keys,
                             std::span<KeyUses> uses) const {
  std::array<uint64_t, kSearchesAtOnce> homes = {};
  for (size_t first = 0; first < keys.size(); first += homes.size()) {
    const size_t count = std::min(homes.size(), keys.size() - first);
    for (size_t i = 0; i < count; ++i) {
      homes[i] = OffsetOfHome(keys[first + i]);
      __builtin_prefetch(slots_.TryView(homes[i], sizeof(Slot)));
    }
    for (size_t i = 0; i < count; ++i) {
      PARAMO_RETURN_IF_ERROR(
          FindKey(keys[first + i], homes[i], uses[first + i]));
    }
  }
  return absl::OkStatus();
}

uint64_t UsesIndex::OffsetOfHome(uint64_t key) const {
  const Part& part = parts_[PartOfKey(key, part_count_)];
  return part.offset + SlotInPart(key, part_count_, part.homes) * sizeof(Slot);
}

absl::Status UsesIndex::FindKey(uint64_t key, uint64_t offset,
                                KeyUses& uses) const {
  for (Slot slot;; offset += sizeof(slot)) {
    if (const char* view = slots_.TryView(offset, sizeof(slot))) {
      std::memcpy(&slot, view, sizeof(slot));
    } else {
      PARAMO_RETURN_IF_ERROR(slots_.Read(offset, sizeof(slot), &slot));
    }
    if (slot.uses() == KeyUses()) return absl::OkStatus();
    if (slot.key == key) {
      uses = slot.uses();
      return absl::OkStatus();
    }
  }
}

}  // namespace paramo
