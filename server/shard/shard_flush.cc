// A shard and the store. Rows reach it in sweeps:
//
//   begin   the non-row state is saved, as of lsn L
//   collect every row that is dirty now, a thousand at a time, each as it
//           is by then: at L or later
//   rewrite some rows of the oldest runs (table/rewrite/rewrite_pace.h)
//   end     the state goes with the last rows
//
// So the store, once it has the state of L, has every change of rows up to L,
// and some later ones. A restart takes that state and replays the log behind
// L; a row's own lsn tells which records it has already.
//
// Records behind L that the log is not to be kept for go with the state.
#include <algorithm>
#include <set>
#include <utility>

#include "common/base/check.h"
#include "common/base/fault_point.h"
#include "common/base/limits.h"
#include "server/shard/shard.h"
#include "server/store/row_store.h"

namespace paramo {
namespace {

// Records that may be stored with a state: more than a follower takes that are
// not committed. The message has at most 2 GiB, of which open rounds take one.
constexpr size_t kStoredTailBytesMax = 4 * kTailBytesMax;

// Whether a sweep would replace a damaged run (TableShard::BeginSweep).
bool RepairIsDue(const RowStore* store, const ShardTables& tables) {
  if (store == nullptr || !store->has_damaged_runs() || store->disk_full()) {
    return false;
  }
  const std::set<TableShardId> damaged = store->DamagedTables();
  return std::ranges::any_of(tables.AllWithoutFinishing(), [&](auto& entry) {
    const TableShard& table = *entry.second;
    return !table.budgeted() &&
           damaged.contains({table.shard(), entry.first}) &&
           !IsFaultPointHeld("server.repair.step");
  });
}

}  // namespace

void Shard::Collect(size_t rows_max, std::function<void(ShardFlush)> done) {
  Post([this, rows_max, done = std::move(done)] {
    ShardFlush flush;
    flush.shard = options_.id;
    if (!flush_.sweeping() && checkpoints_.may_flush() &&
        flush_.rows_in_flight() == 0 &&
        (applied() > flush_.stored_lsn() || tables().dirty_rows() > 0 ||
         TailIsDue() || RepairIsDue(options_.store, tables()))) {
      if (StoresTail()) {
        flush_.BeginSweep(applied(), state_.Save(config().epoch) + SaveTail(),
                          replica_->last_position());
      } else {
        flush_.BeginSweep(applied(), state_.Save(config().epoch), {});
      }
    }
    if (flush_.sweeping()) flush_.CollectSweep(rows_max, flush);
    Give(std::move(flush), done);
  });
}

// Rows may reach the store before a sweep comes past them: the state that goes
// with the sweep is then older than they are, as it is of others. On a full
// disk only deletions do so, because storing them lets the store free space.
void Shard::CollectLeaving(size_t rows_max,
                           std::function<void(ShardFlush)> done) {
  Post([this, rows_max, done = std::move(done)] {
    ShardFlush flush;
    flush.shard = options_.id;
    if (!options_.port->CheckDisk().ok()) {
      for (const auto& [id, table] : tables()) {
        if (!checkpoints_.may_flush()) break;
        flush_.CollectLeaving(*table, TableShard::Part::kStubs,
                              rows_max - flush.rows.size(), flush);
      }
      return Give(std::move(flush), done);
    }
    flush.arena.reserve(residency_.evictor().BytesToStore(rows_max));
    for (TableShard* table : residency_.evictor().budgeted()) {
      for (const auto part : TableShard::kParts) {
        const size_t wanted = residency_.evictor().RowsToStore(*table, part);
        if (wanted == 0 || !checkpoints_.may_flush()) continue;
        flush_.CollectLeaving(*table, part,
                              std::min(wanted, rows_max - flush.rows.size()),
                              flush);
      }
    }
    Give(std::move(flush), done);
  });
}

void Shard::Give(ShardFlush flush,
                 const std::function<void(ShardFlush)>& done) {
  flush_.Started(flush);
  residency_.NoteFlush();
  UpdateDirty();
  done(std::move(flush));
}

void Shard::Flushed(const ShardFlush& flush, const absl::Status& status) {
  FlushProgress::Outcome outcome(flush, status.ok());
  Post([this, outcome = std::move(outcome)] {
    if (checkpoints_.wiping()) {
      flush_.Discarded(outcome);
      return checkpoints_.WipeWhenQuiet();
    }
    residency_.NoteFlush();
    if (flush_.Finished(outcome)) ReleaseLog();
    UpdateDirty();
  });
}

// What neither a restart nor a peer that catches up will read again. A peer
// that lacks more than there is gets a copy instead. So does every peer before
// the log that is kept for it would stop the pushes.
void Shard::ReleaseLog() {
  std::optional<uint64_t> bytes;
  if (!checkpoints_.only_queued() && !options_.port->IsShortOfLog()) {
    bytes = tables().live_bytes() + jobs().round_bytes();
  }
  options_.port->Release(flush_.ReleasableLsn(replica_->oldest_needed(), bytes,
                                              replica_->IsCopying()));
}

// Whether the records that are not applied go with the state. Those of a
// replica that is left alone would keep the oldest segment of the log for good,
// and in the end the server from taking pushes to any shard. But they stay: a
// primary may believe that they are here, and somebody may have to go on from
// them.
//
// And at a stop, when the log has some of them without their rows: what only
// memory has would be missing at the next start, on all replicas perhaps.
bool Shard::StoresTail() const {
  if (replica_->last() == applied() || replica_->applied() != applied() ||
      replica_->unapplied_bytes() > kStoredTailBytesMax) {
    return false;
  }
  if (replica_->IsLeftAlone() || replica_->lacks_log()) return true;
  if (!stopping_) return false;
  Lsn lsn = applied() + 1;
  while (lsn < replica_->last() &&
         replica_->unapplied(lsn).header.unlogged == 0) {
    ++lsn;
  }
  return replica_->unapplied(lsn).header.unlogged > 0;
}

bool Shard::TailIsDue() const {
  return StoresTail() && checkpoints_.may_flush() &&
         replica_->last_position() != flush_.stored_tail();
}

// Not at a stop, when the log may take nothing more; nor where it is to have
// everything.
void Shard::LeaveLog() {
  if (flush_.stored_tail().lsn > applied() &&
      applied() == flush_.stored_lsn() &&
      flush_.stored_tail() == replica_->last_position() &&
      !checkpoints_.wiping() && !stopping_ && !options_.log_everything) {
    replica_->LeaveLog();
  }
}

// After anything that may have changed what others read without the strand.
void Shard::UpdateDirty() {
  residency_.KeepBudgets();
  // Rounds change only with records, and most ticks and messages bring none.
  if (const Lsn progress = applied() + appended();
      std::exchange(hinted_progress_, progress) != progress) {
    state_.hints().Update(jobs(), replica_->unapplied_bytes());
  }
  // Release when a peer has caught up or a copy has ended, because another
  // sweep may never come: a full log refuses pushes.
  if (flush_.PeerCaughtUp(replica_->oldest_needed()) ||
      (flush_.kept() && !replica_->IsCopying()) ||
      (flush_.keeps_log_for_peers() && options_.port->IsShortOfLog())) {
    ReleaseLog();
  }
  LeaveLog();
  // IsInForce would miss the cache twice after every task.
  if (view_ != nullptr &&
      in_force_.load(std::memory_order_relaxed) != view_->version &&
      IsInForce()) {
    in_force_.store(view_->version, std::memory_order_release);
  }
  const bool due = applied() > flush_.stored_lsn() || flush_.sweeping() ||
                   TailIsDue() || RepairIsDue(options_.store, tables());
  const size_t state = due ? 1 : 0;
  // A stop need not wait for what is not given out while a copy comes in: the
  // copy takes its place, or the log has it.
  dirty_.store(checkpoints_.installing()
                   ? 0
                   : tables().dirty_rows() + flush_.rows_in_flight() + state,
               std::memory_order_relaxed);
  unstored_bytes_.store(flush_.unstored_log_bytes(), std::memory_order_relaxed);
}

}  // namespace paramo
