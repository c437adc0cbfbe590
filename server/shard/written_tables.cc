#include "server/shard/written_tables.h"

#include <algorithm>
#include <iterator>

#include "paramo/v1/cluster.pb.h"
#include "server/shard/shard_tables.h"

namespace paramo {

void WrittenTables::Add(TableId id, const ShardTables& tables) {
  const auto place = std::ranges::lower_bound(ids_, id);
  if (place != ids_.end() && *place == id) return;
  ids_.insert(place, id);
  if (ids_.size() <= 2 * tables.size()) return;
  const auto is_gone = [&](TableId old) { return tables.Find(old) == nullptr; };
  ids_.erase(std::remove_if(ids_.begin(), ids_.end(), is_gone), ids_.end());
}

bool WrittenTables::MayContainAny(const std::vector<TableId>& ids) const {
  return incomplete_ || std::ranges::any_of(ids_, [&](TableId id) {
           return std::ranges::binary_search(ids, id);
         });
}

void WrittenTables::MergeInto(v1::WrittenTables& proto) const {
  std::vector<TableId> all;
  std::set_union(ids_.begin(), ids_.end(), proto.ids().begin(),
                 proto.ids().end(), std::back_inserter(all));
  proto.mutable_ids()->Assign(all.begin(), all.end());
  if (incomplete_) proto.set_incomplete(true);
}

void WrittenTables::Restore(const v1::WrittenTables* saved) {
  ids_.clear();
  incomplete_ = saved == nullptr || saved->incomplete();
  if (saved == nullptr) return;
  ids_.assign(saved->ids().begin(), saved->ids().end());
  std::ranges::sort(ids_);
}

}  // namespace paramo
