// Keys that have been pushed, but too few times to get a row.
#pragma once

#include <cstdint>
#include <optional>

#include "common/base/random.h"
#include "server/rule/row_header.h"
#include "server/table/key_map.h"

namespace paramo {

// Counts are exact, and cost 29 to 57 bytes per key whatever the row width.
// Threads: one at a time.
class PendingKeys {
 public:
  struct Entry {
    Lsn lsn;
    uint32_t last_use;
    uint32_t count;
  };

  const KeyMap<Entry>& entries() const { return entries_; }
  // Independent of the order of changes, and of last_use.
  uint64_t checksum() const { return checksum_; }

  std::optional<RowHeader> Find(Key key) const {
    const Entry* entry = entries_.Find(key);
    if (entry == nullptr) return std::nullopt;
    return RowHeader{key, entry->lsn, entry->last_use, entry->count, 0, 0};
  }
  void Put(Key key, const Entry& entry) {
    checksum_ += HashOf(key, &entry) - HashOf(key, entries_.Find(key));
    entries_.Insert(key, entry);
  }
  void Erase(Key key) {
    checksum_ -= HashOf(key, entries_.Find(key));
    entries_.Erase(key);
  }

 private:
  static uint64_t HashOf(Key key, const Entry* entry) {
    if (entry == nullptr) return 0;
    return Mix64(Mix64(Mix64(key) ^ entry->lsn) ^ entry->count);
  }

  KeyMap<Entry> entries_;
  uint64_t checksum_ = 0;
};

}  // namespace paramo
