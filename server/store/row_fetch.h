// Rows on their way back from the store to shards that evicted them.
#pragma once

#include <map>
#include <utility>
#include <vector>

#include "absl/container/btree_map.h"
#include "absl/status/status.h"
#include "common/base/ids.h"
#include "server/store/shard_flush.h"

namespace paramo {

class RowStore;

// Keys that a shard does not have in memory, by table; ascending and distinct.
using ColdTables = absl::btree_map<TableId, std::vector<Key>>;

// A key that is in neither member is not stored.
struct FetchedRows {
  ShardFlush rows;  // in the order of the request
  // Keys that the store could not read, and why: DATA_LOSS for a page that is
  // missing or damaged, else the disk's error.
  std::map<std::pair<TableId, Key>, absl::Status> failed;
};

// Blocks on the disk. The reads of all tables are in flight together, so a key
// costs least in calls with a hundred keys or more.
FetchedRows FetchRows(const RowStore& store, ShardId shard,
                      const ColdTables& tables);

}  // namespace paramo
