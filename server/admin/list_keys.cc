#include "server/admin/list_keys.h"

#include <algorithm>
#include <optional>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/time/time.h"
#include "common/base/limits.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "paramo/v1/admin.pb.h"
#include "server/table/table_scan.h"

namespace paramo {
namespace {

// How long one partial reply reads stored rows. Each reply also costs a pass
// over the rows in memory and up to 4 MiB of read-ahead.
constexpr absl::Duration kReadTimeMax = absl::Milliseconds(500);

// Returns false if the table is dropped or the shard's term ends meanwhile.
bool FinishWalk(const ForEachShard& for_each, ShardId id, Epoch term,
                TableId table_id, KeyListing& listing) {
  bool is_served = true;
  while (is_served && !listing.walked()) {
    listing.Prepare();
    for_each(id, [&](Shard& shard) {
      const TableShard* table = shard.table(table_id);
      is_served = table != nullptr && shard.serving() &&
                  shard.replica().config().term == term;
      if (is_served) listing.Continue(*table);
    });
  }
  return is_served;
}

// Adds whole shards for as long as they fit and need no disk.
absl::Status AddFurtherShards(const ForEachShard& for_each,
                              const v1::ListKeysRequest& request,
                              const tls::Identity& caller,
                              v1::ListKeysReply& reply) {
  const size_t limit = std::min(request.further_limit(), kListedKeysMax);
  size_t total = reply.keys().size() / sizeof(Key);
  for (const ShardId id : request.further_shards()) {
    if (total > limit || reply.further_keys_size() == int{kShardsMax}) break;
    std::optional<KeyListing> listing;
    Epoch term = 0;
    for_each(id, [&](Shard& shard) {
      term = shard.replica().config().term;
      const TableShard* table = shard.table(request.table());
      if (shard.serving() && table != nullptr && !table->has_cold() &&
          total + table->rows() <= limit &&
          caller.CheckName(table->config().name).ok()) {
        listing.emplace(*table, /*from=*/0, limit + 1);
      }
    });
    if (!listing ||
        !FinishWalk(for_each, id, term, request.table(), *listing)) {
      break;
    }
    PARAMO_ASSIGN_OR_RETURN(const std::vector<Key> keys, listing->Finish());
    if (total + keys.size() > limit) break;  // it has grown meanwhile
    reply.add_further_keys(keys.data(), keys.size() * sizeof(Key));
    total += keys.size();
  }
  return absl::OkStatus();
}

}  // namespace

absl::Status ListShardKeys(const ForEachShard& for_each,
                           const v1::ListKeysRequest& request,
                           const tls::Identity& caller,
                           v1::ListKeysReply& reply) {
  uint32_t limit = request.limit() == 0
                       ? kListedKeysMax
                       : std::min(request.limit(), kListedKeysMax);
  absl::Status not_served = absl::NotFoundError(absl::StrCat(
      "shard ", request.shard(), " is not served here; ask its primary"));
  std::optional<KeyListing> listing;
  absl::Status found = not_served;
  Epoch term = 0;
  bool has_shards = false;
  for_each(request.shard(), [&](Shard& shard) {
    has_shards = true;
    // Of a replica that does not serve, the newest rows may be missing.
    if (!shard.serving()) return;
    const TableShard* table = shard.table(request.table());
    found = table == nullptr ? NoTableError(request.table())
                             : caller.CheckName(table->config().name);
    if (!found.ok()) return;
    term = shard.replica().config().term;
    listing.emplace(*table, request.from(), size_t{limit} + 1);
  });
  if (!has_shards) for_each(ShardId{0}, [&](Shard&) { has_shards = true; });
  if (!has_shards) {
    return absl::UnavailableError("the server is starting; try again");
  }
  PARAMO_RETURN_IF_ERROR(found);
  if (!FinishWalk(for_each, request.shard(), term, request.table(), *listing)) {
    return not_served;
  }
  // The time counts from the first record, so that a disk that needs all of it
  // for the read-ahead still yields those rows.
  const SteadyClock clock;
  std::optional<absl::Duration> until;
  const auto is_late = [&] {
    if (!request.accept_partial()) return false;
    if (!until) until = clock.Now() + kReadTimeMax;
    return clock.Now() >= *until;
  };
  PARAMO_ASSIGN_OR_RETURN(std::vector<Key> keys, listing->Finish(is_late));
  const std::optional<Key> next =
      keys.size() > limit ? keys[limit] : listing->next();
  reply.set_more(next.has_value());
  if (next) reply.set_next(*next);
  keys.resize(std::min<size_t>(keys.size(), limit));
  reply.set_keys(keys.data(), keys.size() * sizeof(Key));
  if (reply.more()) return absl::OkStatus();
  return AddFurtherShards(for_each, request, caller, reply);
}

absl::Status NoTableError(uint32_t id) {
  return absl::NotFoundError(absl::StrCat(
      "no table with id ", id, " here; `paramo table list` shows them"));
}

}  // namespace paramo
