#include "common/routing/lineage.h"

#include <algorithm>
#include <map>
#include <set>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

absl::Status CheckTables(const v1::ClusterState& state,
                         const v1::ClusterState& seen) {
  std::map<TableId, const v1::Table*> tables;
  for (const v1::Table& table : state.tables()) tables[table.id()] = &table;
  for (const v1::Table& table : seen.tables()) {
    const auto found = tables.find(table.id());
    const bool absent = found == tables.end();
    const bool accounted_for =
        absent ? table.id() <= state.newest_table() &&
                     IsTableDropped(state, table.id())
               : found->second->version() >= table.version();
    if (accounted_for) continue;
    return absl::FailedPreconditionError(absl::StrCat(
        "table ", table.spec().name(),
        absent ? " is missing but was never dropped" : " has older settings"));
  }
  return absl::OkStatus();
}

}  // namespace

StateStamp StampOf(const v1::ClusterState& state) {
  return {.version = state.version(),
          .run = state.runs().empty() ? 0 : state.runs().rbegin()->id()};
}

bool DescendsFrom(const v1::ClusterState& state, StateStamp stamp) {
  if (stamp.version > state.version()) return false;
  for (int i = state.runs_size() - 1; i >= 0; --i) {
    const v1::CoordinatorRun& run = state.runs(i);
    if (run.first_version() <= stamp.version) return run.id() == stamp.run;
  }
  return true;
}

absl::Status CheckSuccessor(const v1::ClusterState& state,
                            const v1::ClusterState& seen) {
  PARAMO_RETURN_IF_ERROR(CheckTables(state, seen));
  if (!DescendsFrom(state, StampOf(seen))) {
    return absl::FailedPreconditionError(
        absl::StrCat("version ", state.version(),
                     " does not descend from version ", seen.version()));
  }
  for (int i = 0; i < std::min(state.shards_size(), seen.shards_size()); ++i) {
    if (state.shards(i).epoch() >= seen.shards(i).epoch()) continue;
    return absl::FailedPreconditionError(
        absl::StrCat("shard ", i, " went back from epoch ",
                     seen.shards(i).epoch(), " to ", state.shards(i).epoch()));
  }
  return absl::OkStatus();
}

bool IsTableDropped(const v1::ClusterState& state, TableId table) {
  if (!state.runs().empty()) return ContainsId(state.dropped_tables(), table);
  return std::none_of(state.tables().begin(), state.tables().end(),
                      [&](const v1::Table& one) { return one.id() == table; });
}

v1::IdRanges InferDroppedTables(const v1::ClusterState& state) {
  std::set<TableId> kept = {state.newest_table() + 1};
  for (const v1::Table& table : state.tables()) kept.insert(table.id());
  v1::IdRanges dropped;
  TableId next = 1;
  for (const TableId id : kept) {
    if (next < id && next <= state.newest_table()) {
      v1::IdRanges::Range& range = *dropped.add_ranges();
      range.set_first(next);
      range.set_last(id - 1);
    }
    next = id + 1;
  }
  return dropped;
}

bool ContainsId(const v1::IdRanges& ids, uint32_t id) {
  const auto range = std::partition_point(
      ids.ranges().begin(), ids.ranges().end(),
      [&](const v1::IdRanges::Range& one) { return one.last() < id; });
  return range != ids.ranges().end() && range->first() <= id;
}

void InsertId(v1::IdRanges& ids, uint32_t id) {
  std::map<uint32_t, uint32_t> sorted = {{id, id}};
  for (const auto& range : ids.ranges()) sorted[range.first()] = range.last();
  ids.Clear();
  v1::IdRanges::Range* open = nullptr;
  for (const auto& [first, last] : sorted) {
    if (open == nullptr || first - 1 > open->last()) {
      open = ids.add_ranges();
      open->set_first(first);
    }
    open->set_last(std::max(open->last(), last));
  }
}

}  // namespace paramo
