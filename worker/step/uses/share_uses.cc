#include "worker/step/uses/share_uses.h"

#include <algorithm>
#include <utility>

#include "common/base/status.h"
#include "worker/data/phase_progress.h"

namespace paramo {

ShareUses::ShareUses(UseLists lists, UsePlan plan,
                     std::vector<uint64_t> share_ends, std::string cache_dir)
    : lists_(std::move(lists)),
      plan_(plan),
      share_ends_(std::move(share_ends)),
      cache_dir_(std::move(cache_dir)),
      indexes_(share_ends_.size()) {}

absl::Status ShareUses::Preload(size_t share) {
  if (share_ends_.size() == 1) share = 0;
  return share < share_ends_.size() ? Load(share).status() : absl::OkStatus();
}

// All shares that list a key have the same uses for the key.
absl::Status ShareUses::Find(std::span<const uint64_t> examples,
                             std::span<const uint64_t> keys,
                             std::vector<KeyUses>& uses) {
  uses.assign(keys.size(), {});
  if (examples.empty()) return absl::OkStatus();
  const auto share_of = [this](uint64_t example) {
    return std::ranges::upper_bound(share_ends_, example) - share_ends_.begin();
  };
  // A batch lies within one lane, and so within adjacent shares.
  const auto [first, last] = std::ranges::minmax(examples);
  for (auto share = share_of(first); share <= share_of(last); ++share) {
    PARAMO_ASSIGN_OR_RETURN(const UsesIndex* index, Load(share));
    PARAMO_RETURN_IF_ERROR(index->Find(keys, uses));
  }
  return absl::OkStatus();
}

absl::StatusOr<const UsesIndex*> ShareUses::Load(uint32_t share) {
  const std::lock_guard lock(mutex_);
  if (indexes_[share] != nullptr) return indexes_[share].get();
  auto index = std::make_unique<UsesIndex>(cache_dir_, plan_.parts);
  PhaseProgress progress("fetching the counts for model.l2", "keys");
  uint64_t fetched = 0;
  for (uint32_t part = 0; part < plan_.parts; ++part) {
    PARAMO_RETURN_IF_ERROR(progress.Advance(fetched, 1.0 * part / plan_.parts));
    PARAMO_ASSIGN_OR_RETURN(const auto keys,
                            lists_.ReadUses(plan_, {share, part}));
    PARAMO_RETURN_IF_ERROR(index->AddPart(keys));
    fetched += keys.size();
  }
  progress.Finish();
  indexes_[share] = std::move(index);
  return indexes_[share].get();
}

}  // namespace paramo
