// Brings evicted rows back from the store, and keeps the requests that wait for
// them.
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <span>
#include <utility>
#include <vector>

#include "common/clock/clock.h"
#include "server/shard/shard_tables.h"
#include "server/shard/waiting.h"
#include "server/store/row_fetch.h"
#include "server/table/cold_keys.h"
#include "server/table/load_gate.h"
#include "server/table/memory/row_memory.h"

namespace paramo {

// One fetch runs at a time. Rows missed meanwhile form the next batch, so a
// busy shard reads many rows at once, and each row once. A large batch takes
// several fetches.
//
// A request or record keeps all of its rows in memory at once, whatever the
// table's budget. It first takes a ticket at one of the server's gates, and
// pins nothing while it waits for the grant. Threads: the shard's strand.
class ColdRowLoader {
 public:
  // Starts reading `rows`; the result goes to Receive with the same `fetch`.
  using StartRead = std::function<void(uint64_t fetch, const ColdTables& rows)>;

  // With a null `memory`, the server has no limit.
  ColdRowLoader(ShardTables& tables, PullParking& parking, const Clock& clock,
                ShardCounters& counters, RowMemory* memory,
                StartRead start_read)
      : tables_(tables),
        parking_(parking),
        clock_(clock),
        counters_(counters),
        memory_(memory),
        start_read_(std::move(start_read)) {}

  struct HeldRows {
    TableId table = 0;
    RowPins pins;
    std::vector<Key> missing;  // evicted, or never created
    std::vector<Key> cold;     // those of them that must be fetched
    absl::Status failed;       // the store cannot return one of the rows
  };
  // Pins the resident rows of `keys`.
  HeldRows Hold(TableShard& table, std::span<const Key> keys);
  // The same for a part of a request. `waited`: the request has waited for a
  // fetch since it last asked.
  Refusal HoldFor(TableShard& table, TablePart& part, bool waited);

  // Requests the cold rows of the parts. The task must Wait if task.fetch is
  // then above 0.
  // Errors: RESOURCE_EXHAUSTED, kTooLarge  see RowMemory::load_bytes_max
  Refusal Load(SectionTask& task);
  // Requests the cold rows of the next record, and keeps the others pinned
  // until ReleaseRecord. Returns whether none is cold.
  bool LoadRecord(std::vector<HeldRows> rows);
  // Whether the next record's rows are arriving.
  bool loading_record() const { return loading_record_; }
  // Whether a fetch or a grant must come before the next record can be ready.
  // Looking at its rows again before that costs as much as the first time.
  bool RecordMustWait() const;
  // Returns whether the record had a ticket.
  bool ReleaseRecord();
  // Requests cold rows without a ticket, unless more than `bytes_max` of rows
  // would then wait to be read.
  void Prefetch(std::span<const TableKeys> parts, uint64_t bytes_max);
  void Prefetch(const HeldRows& rows);
  // The same for keys that are known to be cold, but they only join the next
  // fetch that something else starts. Returns whether enough rows wait for a
  // fetch of their own.
  bool Gather(std::span<const TableKeys> cold, uint64_t bytes_max);
  void FetchGathered();

  // Whether a ticket has been granted since the last call.
  bool TakeGrantSignal() { return granted_ && granted_.exchange(false); }
  // Whether `task` waits for a ticket that has been granted.
  static bool IsGranted(const SectionTask& task) {
    return AwaitsTicket(task) && task.ticket->granted();
  }
  static bool AwaitsTicket(const SectionTask& task) {
    return task.fetch == kAfterGrant;
  }

  Refusal Wait(SectionTask* task);
  const std::vector<SectionTask*>& waiting() const { return waiting_; }
  // Whether a request waits, or the next record waits for its ticket.
  bool is_waiting() const {
    return !waiting_.empty() || (record_ticket_ != nullptr && !loading_record_);
  }
  uint64_t fetches_started() const { return fetch_; }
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
  using TicketPtr = std::unique_ptr<LoadGate::Ticket>;
  // The value of SectionTask::fetch while the task waits for its ticket.
  static constexpr uint64_t kAfterGrant = ~uint64_t{0};

  uint64_t BytesOf(TableId table, size_t cold_keys) const;
  bool Enter(LoadGate& gate, uint64_t bytes, TicketPtr& ticket);
  uint64_t WantedBytes() const;
  bool Want(TableId table, std::span<const Key> cold);
  bool AddWanted(TableId table, std::span<const Key> cold);
  void StartFetch();
  void Insert(FetchedRows& fetched);

  ShardTables& tables_;
  PullParking& parking_;
  const Clock& clock_;
  ShardCounters& counters_;
  RowMemory* const memory_;
  const StartRead start_read_;
  std::atomic<bool> granted_{false};  // see LoadGate::Ticket

  ColdTables wanted_;    // in any order, and possibly with duplicates
  bool is_due_ = false;  // not all of wanted_ was only gathered
  ColdTables batch_;     // the rest of the batch that is being fetched
  ColdTables fetching_;  // empty: no fetch is running
  uint64_t fetch_ = 0;   // the running fetch, or the last one
  absl::Duration fetch_started_;
  std::map<std::pair<TableId, Key>, absl::Status> lost_;
  std::vector<SectionTask*> waiting_;
  std::vector<HeldRows> record_rows_;
  TicketPtr record_ticket_;
  bool loading_record_ = false;
  uint64_t record_fetch_ = 0;  // was running when its rows were last requested
};

}  // namespace paramo
