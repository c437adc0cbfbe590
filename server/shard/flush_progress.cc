#include "server/shard/flush_progress.h"

#include <algorithm>

#include "common/base/limits.h"
#include "paramo/v1/shard_state.pb.h"

namespace paramo {
namespace {

// A peer may always catch up from this much log: a checkpoint has a fixed cost
// of about 50 ms, which is 8 MiB at 160 MB/s.
constexpr uint64_t kPeerLogBytesMin = uint64_t{8} << 20;

// Reserves space, and returns how many rows of `table` the flush can take.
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
    left -=
        table->CollectDirty(MakeRoom(*table, left, flush), AddTo(flush, id));
    if (table->SweepDone()) sweep_.tables.pop_back();
  }
  if (sweep_.tables.empty()) EndSweep(flush);
}

// A deleted row leaves no lsn behind that would tell a replay how new the
// stored rows are. The state carries it, so deletions are stored with the
// state.
void FlushProgress::EndSweep(ShardFlush& flush) {
  for (const auto& [id, table] : tables_) {
    table->CollectDeleted(AddTo(flush, id), [&flush, id = id](Key key) {
      flush.deleted.emplace_back(id, key);
    });
  }
  flush.state = std::move(sweep_.state);
  v1::ShardState addition;
  addition.set_newest_deletion(tables_.newest_deletion());
  addition.AppendToString(&flush.state);
  flush.state_lsn = sweep_.lsn;
  sweeping_ = false;
}

void FlushProgress::CollectLeaving(TableShard& table, size_t rows_max,
                                   ShardFlush& flush) {
  table.CollectLeaving(MakeRoom(table, rows_max, flush),
                       AddTo(flush, table.config().id));
}

FlushProgress::Outcome::Outcome(const ShardFlush& flush, bool was_stored)
    : stored(was_stored), places(flush.rows.size()) {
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
  // Pending keys, whose records are bare headers, do not count as dirty rows.
  tables_.RemoveDirtyRows(static_cast<size_t>(std::count_if(
      flush.rows.begin(), flush.rows.end(),
      [](const RowRecord& row) { return row.bytes > sizeof(RowHeader); })));
}

void FlushProgress::Discarded(const Outcome& outcome) {
  --flushes_;
  rows_in_flight_ -= outcome.places.size();
}

bool FlushProgress::Finished(const Outcome& outcome) {
  Discarded(outcome);
  // Rows that the sweep has passed become dirty again, so it must restart.
  if (!outcome.stored) CancelSweep();
  auto places = absl::MakeConstSpan(outcome.places);
  for (const auto& [id, rows] : outcome.tables) {
    if (TableShard* table = tables_.Find(id)) {
      const size_t before = table->dirty_rows();
      table->FlushSettled(outcome.stored, places.first(rows));
      tables_.AddDirtyRows(table->dirty_rows() - before);
    }
    places.remove_prefix(rows);
  }
  if (!outcome.state_lsn || *outcome.state_lsn < stored_lsn_) return false;
  for (const auto& [id, table] : tables_) table->SweepStored();
  stored_tail_ = sweep_.tail;
  if (*outcome.state_lsn == stored_lsn_) return false;
  stored_lsn_ = *outcome.state_lsn;
  log_bytes_ -= sweep_.log_bytes;
  swept_.push_back({stored_lsn_, sweep_.log_bytes});
  return true;
}

Lsn FlushProgress::ReleasableLsn(Lsn needed, uint64_t shard_bytes, bool keep) {
  kept_ = keep;
  while (PeerCaughtUp(needed)) swept_.pop_front();
  uint64_t lacking = log_bytes_;
  for (const Swept& swept : swept_) lacking += swept.log_bytes;
  if (!keep && lacking > std::max(kPeerLogBytesMin, 4 * shard_bytes)) {
    swept_.clear();
    return stored_lsn_;
  }
  return std::min(stored_lsn_, needed > 0 ? needed - 1 : 0);
}

}  // namespace paramo
