#include "server/shard/rows/flush_progress.h"

#include <algorithm>

#include "common/base/limits.h"
#include "paramo/v1/shard_state.pb.h"

namespace paramo {
namespace {

// A peer may always catch up from this much log: a checkpoint has a fixed cost
// of about 50 ms, which is 8 MiB at 160 MB/s.
constexpr uint64_t kPeerLogBytesMin = uint64_t{8} << 20;

// Adds up to `rows_max` records of `table` to the flush, and returns how many.
template <typename Collect>
size_t CollectInto(ShardFlush& flush, ShardTables& tables, TableShard& table,
                   size_t rows_max, Collect collect) {
  if (flush.arena.size() >= kFlushShardBytesMax) return 0;
  const TableId id = table.config().id;
  const size_t room = kFlushShardBytesMax - flush.arena.size();
  const size_t record_bytes = table.layout().record_bytes();
  const size_t most = std::min(rows_max, room / record_bytes + 1);
  const size_t dirty = table.dirty_rows();
  flush.Reserve(std::min(most, table.rows_to_collect()), record_bytes);
  const size_t taken = collect(
      most, [&](absl::string_view record) { flush.AddRow(id, record); });
  tables.RemoveDirtyRows(dirty - table.dirty_rows());
  if (taken > 0) flush.tables.push_back({.table = id, .use = table.use()});
  return taken;
}

}  // namespace

void FlushProgress::Reset(Lsn lsn) {
  stored_lsn_ = lsn;
  log_bytes_ = 0;
  swept_.clear();
  kept_ = false;
  stored_tail_ = {};
}

void FlushProgress::BeginSweep(Lsn lsn, std::string state,
                               const LogPosition& tail) {
  sweeping_ = true;
  sweep_ = {lsn, log_bytes_, tail, std::move(state), {}};
  for (const auto& [id, table] : tables_) {
    table->BeginSweep();
    sweep_.tables.push_back(id);
  }
}

void FlushProgress::CollectSweep(size_t rows_max, ShardFlush& flush) {
  size_t left = rows_max;
  while (!sweep_.tables.empty() && left > 0 &&
         flush.arena.size() < kFlushShardBytesMax) {
    const TableId id = sweep_.tables.back();
    TableShard* table = tables_.Find(id);
    if (table == nullptr) {  // dropped since
      sweep_.tables.pop_back();
      continue;
    }
    left -= CollectInto(flush, tables_, *table, left,
                        [&](size_t most, TableShard::Take take) {
                          return table->CollectDirty(most, take);
                        });
    if (!table->SweepDone()) break;
    sweep_.tables.pop_back();
  }
  flush.continues = !sweep_.tables.empty();
  if (!flush.continues) EndSweep(flush);
}

// A row that was deleted during the sweep may be missing from the new runs with
// no trace of that lsn. The state carries it, so the old runs are replaced
// together with the state.
void FlushProgress::EndSweep(ShardFlush& flush) {
  for (const auto& [id, table] : tables_) {
    const uint64_t up_to = table->sweep_replaces_up_to();
    if (up_to > 0) flush.tables.push_back({id, table->use(), up_to});
  }
  flush.state = std::move(sweep_.state);
  v1::ShardState addition;
  addition.set_newest_deletion(tables_.newest_deletion());
  addition.AppendToString(&flush.state);
  flush.state_lsn = sweep_.lsn;
  sweeping_ = false;
}

void FlushProgress::CollectLeaving(TableShard& table, TableShard::Part part,
                                   size_t rows_max, ShardFlush& flush) {
  CollectInto(flush, tables_, table, rows_max,
              [&](size_t most, TableShard::Take take) {
                return table.CollectLeaving(most, take, part);
              });
}

FlushProgress::Outcome::Outcome(const ShardFlush& flush, bool was_stored)
    : stored(was_stored), rows(flush.rows.size()) {
  if (stored && !flush.state.empty()) state_lsn = flush.state_lsn;
  for (const RowRecord& row : flush.rows) {
    if (tables.empty() || tables.back().first != row.table) {
      tables.emplace_back(row.table, 0);
    }
    ++tables.back().second;
  }
}

void FlushProgress::Started(const ShardFlush& flush) {
  ++flushes_;
  rows_in_flight_ += flush.rows.size();
}

void FlushProgress::Discarded(const Outcome& outcome) {
  --flushes_;
  rows_in_flight_ -= outcome.rows;
}

bool FlushProgress::Finished(const Outcome& outcome) {
  Discarded(outcome);
  // Rows that the sweep has passed become dirty again, so it must restart.
  if (!outcome.stored) CancelSweep();
  for (const auto& [id, rows] : outcome.tables) {
    if (TableShard* table = tables_.Find(id)) {
      const size_t before = table->dirty_rows();
      table->FlushSettled(outcome.stored, rows);
      tables_.AddDirtyRows(table->dirty_rows() - before);
    }
  }
  if (!outcome.state_lsn || *outcome.state_lsn < stored_lsn_) return false;
  stored_tail_ = sweep_.tail;
  if (*outcome.state_lsn == stored_lsn_) return false;
  stored_lsn_ = *outcome.state_lsn;
  log_bytes_ -= sweep_.log_bytes;
  swept_.push_back({stored_lsn_, sweep_.log_bytes});
  return true;
}

Lsn FlushProgress::ReleasableLsn(Lsn needed,
                                 std::optional<uint64_t> shard_bytes,
                                 bool keep) {
  kept_ = keep && shard_bytes;
  while (PeerCaughtUp(needed)) swept_.pop_front();
  uint64_t lacking = log_bytes_;
  for (const Swept& swept : swept_) lacking += swept.log_bytes;
  if (!shard_bytes ||
      (!keep && lacking > std::max(kPeerLogBytesMin, *shard_bytes))) {
    swept_.clear();
    return stored_lsn_;
  }
  return std::min(stored_lsn_, needed > 0 ? needed - 1 : 0);
}

}  // namespace paramo
