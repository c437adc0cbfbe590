// Loads the rows that clients have announced, and protects them from eviction.
#pragma once

#include <cstdint>
#include <list>
#include <memory>
#include <vector>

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
    absl::Span<const Key> keys;  // all of this shard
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
  // Releases the announcements whose time is over.
  void Expire(absl::Duration now);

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

    uint64_t sender = 0;
    uint64_t until_sequence = 0;
    absl::Duration until;
    std::vector<Part> parts;
    std::vector<Key> keys;  // of all parts
    BudgetCharge charge;
  };

  class Endangered;

  // Returns how many of the first keys it has protected.
  static size_t Protect(TableShard& table, absl::Span<const Key> keys,
                        Protection& protection);

  ShardTables& tables_;
  ColdRowLoader& loader_;
  ShardCounters& counters_;
  std::list<Protection> protections_;  // oldest first
};

}  // namespace paramo
