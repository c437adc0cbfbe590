#include "client/core/calls/recent_splits.h"

#include <algorithm>
#include <utility>

#include "common/base/limits.h"

namespace paramo::client {
namespace {

// Enough for a loop that pulls three steps ahead.
constexpr size_t kListsPerTable = 4;

}  // namespace

void RecentSplits::NotePull(TableId table, std::span<const uint64_t> keys,
                            std::shared_ptr<const Split> split) {
  const MutexLock lock(mu_);
  const auto found = tables_.find(table);
  if (found == tables_.end()) return;
  std::deque<Pulled>& lists = found->second;
  if (lists.size() == kListsPerTable) lists.pop_front();
  lists.push_back({{keys.begin(), keys.end()}, std::move(split)});
}

std::shared_ptr<const Split> RecentSplits::TakeForPush(
    TableId table, std::span<const uint64_t> keys) {
  const MutexLock lock(mu_);
  if (tables_.size() > kTablesMax) tables_.clear();  // some were dropped
  std::deque<Pulled>& lists = tables_[table];
  const auto found = std::ranges::find_if(lists, [keys](const Pulled& pulled) {
    return std::ranges::equal(pulled.keys, keys);
  });
  if (found == lists.end()) return nullptr;
  std::shared_ptr<const Split> split = std::move(found->split);
  lists.erase(found);
  return split;
}

}  // namespace paramo::client
