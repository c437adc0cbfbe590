// Brings evicted rows back from the store, and keeps the requests that wait for
// them.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <utility>
#include <vector>

#include "absl/container/flat_hash_set.h"
#include "common/clock/clock.h"
#include "server/shard/shard_tables.h"
#include "server/shard/waiting.h"
#include "server/store/row_fetch.h"

namespace paramo {

// One fetch runs at a time. Rows missed meanwhile form the next one, so a busy
// shard reads many rows at once, and each row once. Threads: the shard's
// strand.
class ColdRowLoader {
 public:
  // Starts reading `rows`; the result goes to Receive with the same `fetch`.
  using StartRead = std::function<void(uint64_t fetch, const ColdTables& rows)>;

  ColdRowLoader(ShardTables& tables, PullParking& parking, const Clock& clock,
                ShardCounters& counters, StartRead start_read)
      : tables_(tables),
        parking_(parking),
        clock_(clock),
        counters_(counters),
        start_read_(std::move(start_read)) {}

  struct HeldRows {
    RowPins pins;
    std::vector<Key> missing;  // evicted, or never created
    uint64_t fetch = 0;        // brings the evicted rows; 0: none is evicted
    absl::Status failed;       // the store cannot return one of the rows
  };
  // Pins the resident rows of `keys` and requests the evicted ones.
  HeldRows Hold(TableShard& table, absl::Span<const Key> keys,
                TableShard::Look look = TableShard::Look::kFirst);
  // The same for a part of a request, which must Wait if `fetch` is raised
  // above 0. `waited`: the request has waited for a fetch since it last asked.
  Refusal HoldFor(TableShard& table, TablePart& part, bool waited,
                  uint64_t& fetch);

  // Keeps the rows of the next record pinned until it is applied.
  void KeepForRecord(std::vector<HeldRows> rows) {
    record_rows_ = std::move(rows);
  }
  void RecordApplied() { record_rows_.clear(); }

  Refusal Wait(SectionTask* task);
  const std::vector<SectionTask*>& waiting() const { return waiting_; }
  // Removes and returns the waiting requests that match, in arrival order.
  std::vector<SectionTask*> TakeWaiting(
      absl::FunctionRef<bool(const SectionTask&)> matches);

  // Inserts fetched rows and calls `resume`, during which Hold reports the rows
  // that could not be read. Ignores a fetch started before Reset.
  void Receive(uint64_t fetch, FetchedRows fetched,
               absl::FunctionRef<void()> resume);
  // Abandons all fetches, because the tables are being replaced.
  void Reset();

 private:
  uint64_t Want(TableId table, absl::Span<const Key> cold);
  void StartFetch();
  void Insert(FetchedRows& fetched);

  ShardTables& tables_;
  PullParking& parking_;
  const Clock& clock_;
  ShardCounters& counters_;
  const StartRead start_read_;

  std::map<TableId, absl::flat_hash_set<Key>> wanted_;
  ColdTables fetching_;  // empty: no fetch is running
  uint64_t fetch_ = 0;   // the running fetch, or the last one
  absl::Duration fetch_started_;
  std::map<std::pair<TableId, Key>, absl::Status> lost_;
  std::vector<SectionTask*> waiting_;
  std::vector<HeldRows> record_rows_;
};

}  // namespace paramo
