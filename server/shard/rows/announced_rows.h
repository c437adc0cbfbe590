// Loads the rows that clients have announced, and protects them from eviction.
#pragma once

#include <cstdint>
#include <list>
#include <memory>
#include <span>
#include <vector>

#include "absl/container/flat_hash_map.h"
#include "absl/time/time.h"
#include "common/mem/budget.h"
#include "server/shard/counters.h"
#include "server/shard/rows/cold_row_loader.h"
#include "server/shard/shard_tables.h"
#include "server/table/protected_keys.h"

namespace paramo {

// One shard's part of an AnnounceRequest (hints.proto).
struct Announcement {
  struct Part {
    TableId table = 0;
    std::span<const Key> keys;  // all of this shard
  };
  uint64_t sender = 0;
  uint64_t sequence = 0;
  uint32_t keep = 0;
  std::vector<Part> parts;
  Budget* memory = nullptr;  // for remembering the keys; outlives the shard
};

// Only rows that are evicted or could be evicted now are protected. A dirty row
// gets UseCredit instead, which keeps it from the next flush. Protected rows
// take at most half of a table's budget; further keys are ignored.
//
// A small fetch costs several times as much per row as a large one. The evicted
// rows are therefore gathered until there was an announcement for each sender,
// until they are many, or for 100 ms. A request's fetch takes them along.
// Threads: the shard's strand.
class AnnouncedRows {
 public:
  AnnouncedRows(ShardTables& tables, ColdRowLoader& loader,
                ShardCounters& counters)
      : tables_(tables), loader_(loader), counters_(counters) {}

  // Also releases the sender's announcements that this one outdates.
  // `bytes_max`: see ColdRowLoader::Prefetch.
  void Add(const Announcement& announcement, absl::Duration now,
           uint64_t bytes_max);
  // Releases the announcements whose time is over, and fetches the rows that
  // were gathered for long enough.
  void Expire(absl::Duration now);
  bool is_gathering() const { return gathered_ > 0; }

 private:
  // Protects its keys for as long as it exists.
  struct Protection {
    struct Part {
      std::shared_ptr<ProtectedKeys> table;  // may outlive the table
      size_t count = 0;
    };
    Protection() = default;
    Protection(const Protection&) = delete;
    Protection& operator=(const Protection&) = delete;
    ~Protection();

    uint64_t until_sequence = 0;
    absl::Duration until;
    std::vector<Part> parts;
    std::vector<Key> keys;  // of all parts
    BudgetCharge charge;
  };

  class Endangered;

  // Returns whether enough rows are gathered for a fetch.
  bool ProtectAndGather(const Announcement& announcement, absl::Duration now,
                        uint64_t bytes_max);
  void FetchGathered();
  // Returns how many of the first keys it has protected.
  static size_t Protect(TableShard& table, std::span<const Key> keys,
                        Protection& protection);

  ShardTables& tables_;
  ColdRowLoader& loader_;
  ShardCounters& counters_;
  // By sender, oldest first. No list is empty.
  absl::flat_hash_map<uint64_t, std::list<Protection>> protections_;
  size_t protection_count_ = 0;
  absl::Duration expires_at_ = absl::InfiniteDuration();  // none ends earlier
  size_t gathered_ = 0;         // announcements since the last FetchGathered
  absl::Duration gathered_at_;  // the first of them
};

}  // namespace paramo
