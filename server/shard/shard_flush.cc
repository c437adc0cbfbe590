// A shard and the store. Rows reach it in sweeps:
//
//   begin   the non-row state is saved, as of lsn L
//   collect every row that is dirty now, a thousand at a time, each as it
//           is by then: at L or later
//   end     the state goes with the last rows
//
// So the store, once it has the state of L, has every change of rows up to L,
// and some later ones. A restart takes that state and replays the log behind
// L; a row's own lsn tells which records it has already.
//
// Records behind L that the log is not to be kept for go with the state.
#include <algorithm>
#include <utility>

#include "common/base/check.h"
#include "common/base/limits.h"
#include "server/shard/shard.h"

namespace paramo {
namespace {

// Log that a peer may always catch up from: what a copy costs besides its
// bytes, some 50 ms of both servers, at 160 MB/s.
constexpr uint64_t kPeerLogBytesMin = uint64_t{8} << 20;

// Records that may be stored with a state: more than a follower takes that are
// not committed. The message has at most 2 GiB, of which open rounds take one.
constexpr size_t kStoredTailBytesMax = 4 * kTailBytesMax;

// The tables of its rows, and how many there are of each, in their order.
std::vector<std::pair<TableId, size_t>> TablesOf(const ShardFlush& flush) {
  std::vector<std::pair<TableId, size_t>> tables;
  for (const RowRecord& row : flush.rows) {
    if (tables.empty() || tables.back().first != row.table) {
      tables.push_back({row.table, 0});
    }
    ++tables.back().second;
  }
  return tables;
}

// How many rows of `table` the flush still takes, `rows_max` at most.
size_t MakeRoom(const TableShard& table, size_t rows_max, ShardFlush& flush) {
  if (flush.arena.size() >= kFlushShardBytesMax) return 0;
  flush.may_leave = flush.may_leave || table.budgeted();
  const size_t room = kFlushShardBytesMax - flush.arena.size();
  const size_t record_bytes = table.layout().record_bytes();
  const size_t most = std::min(rows_max, room / record_bytes + 1);
  flush.Reserve(std::min(most, table.dirty_rows()), record_bytes);
  return most;
}

auto AddTo(ShardFlush& flush, TableId table) {
  return [&flush, table](absl::Span<const uint8_t> record) {
    flush.AddRow(table,
                 absl::string_view(reinterpret_cast<const char*>(record.data()),
                                   record.size()));
  };
}

}  // namespace

void Shard::Collect(size_t rows_max, std::function<void(ShardFlush)> done) {
  Post([this, rows_max, done = std::move(done)] {
    ShardFlush flush;
    flush.shard = options_.id;
    ++flushes_;
    if (!sweeping_ && !installing_ && !wiping_ &&
        (applied_ > flushed_lsn_ || dirty_rows_ > 0 || TailIsDue())) {
      BeginSweep();
    }
    if (sweeping_) CollectSweep(rows_max, flush);
    Give(std::move(flush), done);
  });
}

// Rows may reach the store before a sweep comes past them: the state that goes
// with the sweep is then older than they are, as it is of others.
void Shard::CollectLeaving(size_t rows_max,
                           std::function<void(ShardFlush)> done) {
  Post([this, rows_max, done = std::move(done)] {
    ShardFlush flush;
    flush.shard = options_.id;
    ++flushes_;
    for (TableShard* table : budgeted_) {
      const uint64_t over = BytesOverBudget(*table);
      if (over == 0 || installing_ || wiping_) continue;
      // A little more than has to go, or a trickle of pushes makes a file each.
      // Much more would be rows that are changed again before they leave.
      const uint64_t spare =
          BudgetOf(table->config(), options_.shard_count) / 16;
      const size_t wanted = (over + spare) / table->layout().stride() + 1;
      if (wanted <= table->rows_in_flush()) continue;
      const size_t rows = std::min(wanted - table->rows_in_flush(),
                                   rows_max - flush.rows.size());
      table->CollectLeaving(MakeRoom(*table, rows, flush),
                            AddTo(flush, table->config().id));
    }
    Give(std::move(flush), done);
  });
}

void Shard::Give(ShardFlush flush,
                 const std::function<void(ShardFlush)>& done) {
  rows_in_flush_ += flush.rows.size();
  dirty_rows_ -= flush.rows.size();
  UpdateDirty();
  done(std::move(flush));
}

void Shard::BeginSweep() {
  sweeping_ = true;
  sweep_lsn_ = applied_;
  sweep_log_bytes_ = log_bytes_;
  sweep_state_ = SaveState();
  sweep_tail_ = {};
  if (StoresTail()) {
    sweep_tail_ = replica_->last_position();
    sweep_state_ += SaveTail();
  }
  sweep_tables_.clear();
  for (auto& [id, table] : tables_) {
    table->BeginSweep();
    sweep_tables_.push_back(id);
  }
}

void Shard::CollectSweep(size_t rows_max, ShardFlush& flush) {
  size_t left = rows_max;
  while (!sweep_tables_.empty() && left > 0 &&
         flush.arena.size() < kFlushShardBytesMax) {
    const TableId id = sweep_tables_.back();
    auto table = tables_.find(id);
    if (table == tables_.end()) {  // dropped since
      sweep_tables_.pop_back();
      continue;
    }
    left -= table->second->CollectDirty(MakeRoom(*table->second, left, flush),
                                        AddTo(flush, id));
    if (table->second->SweepDone()) sweep_tables_.pop_back();
  }
  if (!sweep_tables_.empty()) return;
  flush.state = std::move(sweep_state_);
  flush.state_lsn = sweep_lsn_;
  sweeping_ = false;
}

void Shard::Flushed(const ShardFlush& flush, const absl::Status& status) {
  const bool stored = status.ok();
  const Lsn lsn = stored ? flush.state_lsn : 0;
  const bool has_state = stored && !flush.state.empty();
  std::vector<SpillPlace> places(flush.rows.size());
  // Here, on the thread of write-behind, because it may wait for the disk.
  if (stored && flush.may_leave && options_.spill != nullptr) {
    places = options_.spill->Add(flush);
  }
  Post([this, lsn, stored, has_state, tables = TablesOf(flush),
        places = std::move(places)] {
    rows_in_flush_ -= places.size();
    --flushes_;
    if (wiping_) return WipeWhenQuiet();
    if (has_state && lsn >= flushed_lsn_) stored_tail_ = sweep_tail_;
    if (lsn > flushed_lsn_) {
      flushed_lsn_ = lsn;
      log_bytes_ -= sweep_log_bytes_;
      swept_.push_back({lsn, sweep_log_bytes_});
      ReleaseLog();
    }
    // Rows behind the sweep are dirty again: it must begin anew.
    if (!stored) sweeping_ = false;
    auto next = absl::MakeConstSpan(places);
    for (const auto& [id, rows] : tables) {
      const absl::Span<const SpillPlace> of_table = next.subspan(0, rows);
      next.remove_prefix(rows);
      auto table = tables_.find(id);
      if (table == tables_.end()) continue;  // dropped since
      const size_t before = table->second->dirty_rows();
      table->second->FlushSettled(stored, of_table);
      dirty_rows_ += table->second->dirty_rows() - before;
    }
    UpdateDirty();
  });
}

// What neither a restart nor a peer that catches up will read again. A peer
// that lacks several times what there is gets a copy instead: by the time it
// has that, more will have come.
void Shard::ReleaseLog() {
  const Lsn needed = replica_->oldest_needed();
  while (!swept_.empty() && swept_.front().lsn < needed) swept_.pop_front();
  uint64_t lacking = log_bytes_;
  for (const Swept& swept : swept_) lacking += swept.log_bytes;
  if (lacking > std::max(kPeerLogBytesMin, 4 * StateBytes())) {
    swept_.clear();
    return options_.port->Release(flushed_lsn_);
  }
  options_.port->Release(std::min(flushed_lsn_, needed > 0 ? needed - 1 : 0));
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
  if (replica_->last() == applied_ || replica_->applied() != applied_ ||
      replica_->unapplied_bytes() > kStoredTailBytesMax) {
    return false;
  }
  if (replica_->IsLeftAlone() || replica_->lacks_log()) return true;
  if (!stopping_) return false;
  Lsn lsn = applied_ + 1;
  while (lsn < replica_->last() &&
         replica_->unapplied(lsn).header.unlogged == 0) {
    ++lsn;
  }
  return replica_->unapplied(lsn).header.unlogged > 0;
}

bool Shard::TailIsDue() const {
  return StoresTail() && !installing_ && !wiping_ &&
         replica_->last_position() != stored_tail_;
}

// Not at a stop, when the log may take nothing more; nor where it is to have
// everything.
void Shard::LeaveLog() {
  if (stored_tail_.lsn > applied_ && applied_ == flushed_lsn_ &&
      stored_tail_ == replica_->last_position() && !wiping_ && !stopping_ &&
      !options_.log_everything) {
    replica_->LeaveLog();
  }
}

// What a copy of the shard takes, about.
uint64_t Shard::StateBytes() const {
  uint64_t bytes = 0;
  for (const auto& [id, table] : tables_) bytes += table->bytes();
  for (const auto& [id, job] : jobs_) bytes += job->rounds.bytes();
  return bytes;
}

// After anything that may have changed what others read without the strand.
void Shard::UpdateDirty() {
  KeepBudgets();
  // A peer has what it lacked: another sweep may never come.
  if (!swept_.empty() && swept_.front().lsn < replica_->oldest_needed()) {
    ReleaseLog();
  }
  LeaveLog();
  if (IsInForce()) in_force_.store(view_->version, std::memory_order_release);
  size_t state = applied_ > flushed_lsn_ || TailIsDue() ? 1 : 0;
  // A stop need not wait for what is not given out while a copy comes in: the
  // copy takes its place, or the log has it.
  dirty_.store(installing_ ? 0 : dirty_rows_ + rows_in_flush_ + state,
               std::memory_order_relaxed);
  unstored_bytes_.store(log_bytes_, std::memory_order_relaxed);
}

}  // namespace paramo
