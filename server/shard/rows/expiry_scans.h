// The scans for expired rows that are under way on one shard.
#pragma once

#include <cstdint>
#include <map>
#include <optional>

#include "common/base/ids.h"

namespace paramo {

// The tables take turns, one step each, so a long scan holds up no short one.
// Times are in seconds since 1970. Threads: the shard's strand.
class ExpiryScans {
 public:
  struct Scan {
    uint32_t due_at = 0;
    std::optional<uint32_t> due_again_at = {};  // while it was running
    uint64_t position = 0;                      // the next slot or key
    std::optional<uint64_t> records_max = {};   // see RowExpirer::IsOutgrown
  };

  // Starts a scan of the table, or repeats the running one after its end.
  void Request(TableId table, uint32_t now) {
    const auto [scan, is_new] = scans_.try_emplace(table, Scan{.due_at = now});
    std::optional<uint32_t>& again = scan->second.due_again_at;
    if (!is_new && !again) again = now;
  }
  void Finish(TableId table) {
    if (const std::optional<uint32_t> again = scans_.at(table).due_again_at) {
      scans_.at(table) = {.due_at = *again};
    } else {
      scans_.erase(table);
    }
  }

  // The table whose turn it is. There must be a scan.
  TableId FindTurn() const {
    const auto next = scans_.upper_bound(last_turn_);
    return (next == scans_.end() ? scans_.begin() : next)->first;
  }
  void EndTurn() { last_turn_ = FindTurn(); }

  bool empty() const { return scans_.empty(); }
  std::map<TableId, Scan>& by_table() { return scans_; }

 private:
  std::map<TableId, Scan> scans_;
  TableId last_turn_ = 0;
};

}  // namespace paramo
