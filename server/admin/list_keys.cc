#include "server/admin/list_keys.h"

#include <algorithm>
#include <optional>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "paramo/v1/admin.pb.h"
#include "server/table/table_scan.h"

namespace paramo {

absl::Status ListShardKeys(const ForEachShard& for_each,
                           const v1::ListKeysRequest& request,
                           const tls::Identity& caller,
                           v1::ListKeysReply& reply) {
  uint32_t limit = request.limit() == 0
                       ? kListedKeysMax
                       : std::min(request.limit(), kListedKeysMax);
  absl::Status found = absl::NotFoundError(absl::StrCat(
      "shard ", request.shard(), " is not served here; ask its primary"));
  std::optional<KeyListing> listing;
  for_each(request.shard(), [&](Shard& shard) {
    // Of a replica that does not serve, the newest rows may be missing.
    if (!shard.Report().serving) return;
    const TableShard* table = shard.table(request.table());
    found = table == nullptr ? NoTableError(request.table())
                             : caller.CheckName(table->config().name);
    if (!found.ok()) return;
    listing.emplace(*table, request.from(), size_t{limit} + 1);
  });
  PARAMO_RETURN_IF_ERROR(found);
  PARAMO_ASSIGN_OR_RETURN(std::vector<Key> keys, listing->Finish());
  reply.set_more(keys.size() > limit);
  keys.resize(std::min<size_t>(keys.size(), limit));
  reply.set_keys(keys.data(), keys.size() * sizeof(Key));
  return absl::OkStatus();
}

absl::Status NoTableError(uint32_t id) {
  return absl::NotFoundError(absl::StrCat(
      "no table with id ", id, " here; `paramo table list` shows them"));
}

}  // namespace paramo
