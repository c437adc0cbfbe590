#include "worker/step/uses/undo_tags.h"

#include <algorithm>
#include <random>
#include <vector>

#include "common/base/fault_point.h"
#include "common/base/status.h"
#include "worker/data/phase_progress.h"
#include "worker/step/stored/use_tags.h"
#include "worker/step/uses/use_lists.h"

namespace paramo {
namespace {

// Returns each key of the part once.
absl::StatusOr<std::vector<UsedKey>> ReadWholePart(const UseLists& lists,
                                                   const UsePlan& plan,
                                                   uint32_t part) {
  std::vector<UsedKey> keys;
  for (uint32_t share = 0; share < plan.shares; ++share) {
    PARAMO_ASSIGN_OR_RETURN(const auto list,
                            lists.ReadUses(plan, {share, part}));
    keys.insert(keys.end(), list.begin(), list.end());
  }
  std::ranges::sort(keys, {}, &UsedKey::key);
  const auto is_same = [](const UsedKey& a, const UsedKey& b) {
    return a.key == b.key;
  };
  keys.erase(std::unique(keys.begin(), keys.end(), is_same), keys.end());
  return keys;
}

absl::Status UndoTags(const UseTags& use_tags, TagRule rule,
                      std::span<const UsedKey> keys) {
  PARAMO_ASSIGN_OR_RETURN(const auto tags, use_tags.PullTags(KeysOf(keys)));
  std::vector<uint64_t> changed;
  std::vector<float> old_tags;
  for (size_t k = 0; k < keys.size(); ++k) {
    const float old_tag = rule.Undo(keys[k].uses, tags[k]);
    if (old_tag == tags[k]) continue;
    changed.push_back(keys[k].key);
    old_tags.push_back(old_tag);
  }
  if (changed.empty()) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(use_tags.PushTags(changed, old_tags));
  FaultPoint("worker.uses.undone");
  return absl::OkStatus();
}

}  // namespace

absl::Status UndoStoredTags(Cluster& cluster, const JobFile& job,
                            uint64_t salt) {
  PARAMO_ASSIGN_OR_RETURN(const UseLists lists,
                          UseLists::Open(cluster, job, salt));
  PARAMO_ASSIGN_OR_RETURN(const UsePlan plan, lists.FetchPlan());
  PARAMO_ASSIGN_OR_RETURN(const auto use_tags, UseTags::Open(cluster, job));
  PhaseProgress progress("undoing the counts of an unfinished job", "keys");
  uint64_t undone = 0;
  // The workers have no ranks yet.
  const uint32_t first = std::random_device()() % plan.parts;
  for (uint32_t turn = 0; turn < plan.parts; ++turn) {
    const uint32_t part = (first + turn) % plan.parts;
    PARAMO_ASSIGN_OR_RETURN(
        const bool is_done,
        lists.HasReached(UseLists::Milestone::kUndone, part));
    if (is_done) continue;
    PARAMO_ASSIGN_OR_RETURN(const auto keys, ReadWholePart(lists, plan, part));
    for (std::span<const UsedKey> rest = keys; !rest.empty();) {
      PARAMO_RETURN_IF_ERROR(progress.Advance(undone, 1.0 * turn / plan.parts));
      const size_t count = std::min(rest.size(), use_tags.keys_per_call());
      PARAMO_RETURN_IF_ERROR(UndoTags(use_tags, plan.rule, rest.first(count)));
      rest = rest.subspan(count);
      undone += count;
    }
    PARAMO_RETURN_IF_ERROR(lists.Reach(UseLists::Milestone::kUndone, part));
  }
  progress.Finish();
  return absl::OkStatus();
}

absl::Status UndoFetchedTags(Cluster& cluster, const JobFile& job,
                             uint64_t salt,
                             std::span<TrainingSummary::Key> keys) {
  PARAMO_ASSIGN_OR_RETURN(const UseLists lists,
                          UseLists::Open(cluster, job, salt));
  PARAMO_ASSIGN_OR_RETURN(const UsePlan plan, lists.FetchPlan());
  for (uint32_t part = 0; part < plan.parts; ++part) {
    PARAMO_ASSIGN_OR_RETURN(const auto used, ReadWholePart(lists, plan, part));
    for (const UsedKey& key : used) {
      const auto found = std::ranges::lower_bound(keys, key.key, {},
                                                  &TrainingSummary::Key::key);
      if (found == keys.end() || found->key != key.key) continue;
      found->uses = plan.rule.Undo(key.uses, found->uses);
    }
  }
  return absl::OkStatus();
}

}  // namespace paramo
