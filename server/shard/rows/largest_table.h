// Names the likely cause when a server has no room for the rows of any table.
#pragma once

#include "absl/status/status.h"
#include "server/shard/cluster_view.h"

namespace paramo {

class RowStore;

// Appends the name and size of the largest stored table, if any, to an error.
// `store` may be null.
absl::Status NameLargestTable(const absl::Status& status, const RowStore* store,
                              const ClusterView& view);

}  // namespace paramo
