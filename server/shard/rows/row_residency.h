// Decides which rows of a shard are in memory. That changes nothing that is
// pulled, stored or compared.
//
//   request:  rows in memory? -> pinned until the request is done
//             `-> ticket -> read on another thread -> resume_request
//   record:   the same before Apply, because no request pins its rows on a
//             backup or in a replay. Later records wait for it.
//   eviction: a few hundred stored, unpinned and idle rows after each task
#pragma once

#include <atomic>
#include <cstdint>
#include <functional>

#include "absl/functional/function_ref.h"
#include "common/strand/strand.h"
#include "server/shard/checkpoint_transfer.h"
#include "server/shard/replicated_state.h"
#include "server/shard/rows/announced_rows.h"
#include "server/shard/rows/row_evictor.h"
#include "server/shard/rows/row_limiter.h"
#include "server/shard/shard_port.h"
#include "server/shard/tick_need.h"

namespace paramo {

// Owns one shard's evictor, its loader with the requests that wait for rows,
// and the loader's other users: announcements, expiry and the row limit. It
// lives as long as its shard.
//
// Threads: the shard's strand, except for flush_need and pressure.
class RowResidency {
 public:
  struct Options {
    uint32_t shard_count;
    const Clock& clock;
    ShardCounters& counters;
    const RowStore* store;  // see TableShard::SetStore
    RowMemory* memory;      // null: no limit
    ShardPort& port;
    Strand& strand;
    PullParking& parking;
    const CheckpointTransfer& checkpoints;
    RefuseTask refuse;
    std::function<bool()> is_stopped;      // the replica applies no more
    std::function<void()> resume_records;  // Ready may succeed now
    std::function<void(SectionTask*)> resume_request;  // follows Wait
    std::function<void()> on_change;                   // follows the resumes
  };
  RowResidency(ReplicatedState& state, Options options);

  // Both pin the resident rows of a request and start to load the others. If
  // task.fetch is then above 0, the caller passes the task to Wait. `lost` is
  // set if the refusal concerns one part.
  Refusal HoldPushedRows(SectionTask& task);
  Refusal HoldPulledRows(SectionTask& task, bool waited,
                         const TablePart*& lost);
  void Wait(SectionTask* task);
  void RefuseWaiting(const Refusal& refusal);
  // Ends the waits and announcements whose time is over.
  void Expire(absl::Duration now);

  // Returns whether the next record can be applied; if not, resume_records is
  // called later. `task` is as for ReplicatedState::Apply.
  // Errors: the store's, if it cannot return a row; the replica must then stop
  //         (rule 2.6)
  absl::StatusOr<bool> Ready(const Record& record, const SectionTask* task,
                             bool replaying);
  void RecordApplied();

  // These start to load rows that will probably be needed soon.
  void Prefetch(const Record& record);
  void Prefetch(const SectionTask& task);
  void Announce(const Announcement& announcement);

  // Evicts some rows. It must run at least once a tick, which is how a shard
  // learns that other shards have released memory or tickets.
  void KeepBudgets();
  TickNeed NeedOfTicks() const;
  // Must be called when a flush has taken rows, and when it has ended.
  void NoteFlush() { evictor_.NoteChange(); }
  // See FlushSource. Both are hints, so the accesses are relaxed.
  FlushNeed flush_need() const {
    return flush_need_.load(std::memory_order_relaxed);
  }
  double pressure() const { return pressure_.load(std::memory_order_relaxed); }

  // A primary deletes the rows that have expired or exceed max_rows. `remove`
  // gets the next batches, which may be empty. Only expiry depends on `date`.
  void StartDeleting();
  void ChooseDeletions(Date date, RowExpirer::InUse in_use,
                       absl::FunctionRef<void(RowExpirer::Batch&)> remove);
  void StopDeleting();

  void BeforeDrop(const TableShard& table) { evictor_.Forget(tables_, table); }
  // Must be called after a table is created, altered or dropped.
  void TableChanged(TableId id, bool serving);
  // Calls ReplicatedState::Replace, after refusing the waiting requests.
  absl::Status ReplaceState(const v1::ShardState& saved,
                            ReplicatedState::Tables tables);

  const ColdRowLoader& loader() const { return loader_; }
  const RowEvictor& evictor() const { return evictor_; }
  const RowLimiter& limiter() const { return limiter_; }

 private:
  TableKeysList RowsOfPush(const SectionTask& push) const;
  TableKeysList RowsOfRound(const Record& record) const;
  absl::StatusOr<bool> LoadRecord(const TableKeysList& parts, bool replaying);
  TableShard* FindBudgeted(TableId id) const;
  template <typename F>
  void Post(F function);
  void ContinueEvicting();
  void StartFetch(uint64_t fetch, const ColdTables& rows);
  void OnFetched(uint64_t fetch, FetchedRows fetched);
  void Resume(absl::FunctionRef<bool(const SectionTask&)> may_resume);
  bool MustWaitForStore() const;

  const Options options_;
  ReplicatedState& state_;
  ShardTables& tables_;  // of state_
  ColdRowLoader loader_;
  AnnouncedRows announced_;
  RowEvictor evictor_;
  RowExpirer expirer_;
  RowLimiter limiter_;
  size_t eviction_slices_ = 0;  // of the current eviction
  bool evicting_ = false;       // a task that continues eviction is posted
  bool awaits_store_ = false;   // the next record waits for memory
  std::atomic<FlushNeed> flush_need_{FlushNeed::kNone};
  std::atomic<double> pressure_{0};
};

}  // namespace paramo
