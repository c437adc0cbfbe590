// Admin.ListKeys: the keys that some shards have of a table.
#pragma once

#include <cstdint>

#include "absl/status/status.h"
#include "common/tls/identity.h"
#include "server/admin/admin_service.h"

namespace paramo {

// Passes over each shard's rows in memory in slices, then blocks on the disk.
// Errors: NOT_FOUND          no such table, or the shard is not served here
//         PERMISSION_DENIED  `caller` may not read the table
//         and those of KeyListing::Finish
absl::Status ListShardKeys(const ForEachShard& for_each,
                           const v1::ListKeysRequest& request,
                           const tls::Identity& caller,
                           v1::ListKeysReply& reply);

// NOT_FOUND for a request that names an unknown table.
absl::Status NoTableError(uint32_t id);

}  // namespace paramo
