// Lists a table's keys in the order of its shards, with few round trips.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "client/core/primary_call.h"
#include "common/base/ids.h"
#include "paramo/status.h"
#include "paramo/table.h"

namespace paramo::client {

class Core;

// When the lister needs keys of a shard, it also asks every other server, and
// each request names all remaining shards of its server. So a table with up to
// about kKeysAheadMax keys takes one round trip, however many shards it has.
//
// Only the request for the current shard is retried or can fail. The other
// shards are asked for again when their turn comes.
//
// Cost:    one response of up to kListedKeysMax keys, and kKeysAheadMax keys.
// Threads: one at a time. No request outlives a call of Next.
class KeyLister {
 public:
  static constexpr uint32_t kKeysAheadMax = uint32_t{1} << 18;  // 2 MiB

  // `call.shard` is ignored. `core` outlives all calls.
  KeyLister(Core& core, Table table, PrimaryCall call);

  bool done() const { return done_; }

  // Appends the next keys, possibly none. They ascend within a shard.
  // Errors: as AskPrimary; calling Next again retries
  Status Next(std::vector<uint64_t>& keys);

 private:
  // Consecutive keys of one shard.
  struct Page {
    std::string keys;  // [n] u64
    bool more = false;
    Key next = 0;
  };
  using Pages = std::map<ShardId, Page>;

  Status FetchPages();
  std::vector<ShardId> RemainingShardsAt(const std::string& address) const;
  std::vector<std::string> ServersToReadAhead() const;
  absl::Status Ask(const std::string& address,
                   const std::vector<ShardId>& shards, uint32_t share,
                   absl::Duration timeout,
                   const Control::KeepWaiting& keep_waiting,
                   Pages& pages) const;

  Core& core_;
  const Table table_;
  const PrimaryCall call_;
  bool done_ = false;
  ShardId shard_ = 0;  // with `from_`, the first key that Next has not returned
  Key from_ = 0;
  Pages pages_;                   // fetched and not yet returned
  size_t page_keys_max_ = 0;      // of the pages that were returned
  std::set<std::string> failed_;  // servers that are not read ahead again
};

}  // namespace paramo::client
