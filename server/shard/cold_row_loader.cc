#include "server/shard/cold_row_loader.h"

namespace paramo {
namespace {

std::vector<Key> ColdOf(const TableShard& table,
                        const std::vector<Key>& missing) {
  std::vector<Key> cold;
  for (const Key key : missing) {
    if (table.IsCold(key)) cold.push_back(key);
  }
  return cold;
}

}  // namespace

ColdRowLoader::HeldRows ColdRowLoader::Hold(TableShard& table,
                                            absl::Span<const Key> keys,
                                            TableShard::Look look) {
  HeldRows held;
  const uint64_t before = table.resident_rows();
  held.pins = table.Pin(keys, held.missing, look);
  counters_.rows_recalled.Add(table.resident_rows() - before);
  const std::vector<Key> cold = ColdOf(table, held.missing);
  for (const Key key : cold) {
    const auto lost = lost_.find({table.config().id, key});
    if (lost == lost_.end()) continue;
    held.failed = lost->second;
    return held;
  }
  if (!cold.empty()) held.fetch = Want(table, cold);
  return held;
}

Refusal ColdRowLoader::HoldFor(TableShard& table, SectionTask& task) {
  // A pinned row may have been deleted, created again and evicted.
  const absl::Span<const Key> again =
      table.newest_deletion() != 0 ? task.keys : absl::MakeSpan(task.unpinned);
  HeldRows held = task.fetch != 0 ? Hold(table, again, TableShard::Look::kAgain)
                                  : Hold(table, task.keys);
  task.pins.Add(std::move(held.pins));
  task.unpinned = std::move(held.missing);
  task.fetch = held.fetch;
  return {held.failed, wire::Reason::kStore};
}

bool ColdRowLoader::GatherAtOnce(TableShard& table, const SectionTask& task) {
  if (task.fetch != 0) return false;
  const size_t row_bytes = task.codec->row_bytes(table.layout().dim());
  const uint64_t before = table.resident_rows();
  const bool gathered = table.TryGather(task.keys, *task.codec, [&](size_t i) {
    return task.outs.empty() ? task.out + i * row_bytes : task.outs[i];
  });
  counters_.rows_recalled.Add(table.resident_rows() - before);
  return gathered;
}

Refusal ColdRowLoader::Wait(SectionTask* task) {
  if (task->is_pull) {
    Refusal refusal = parking_.Park(*task);
    if (refusal.refused()) return refusal;
  }
  waiting_.push_back(task);
  counters_.waiting_for_rows.Add(1);
  return {};
}

std::vector<SectionTask*> ColdRowLoader::TakeWaiting(
    absl::FunctionRef<bool(const SectionTask&)> matches) {
  std::vector<SectionTask*> tasks = TakeTasks(waiting_, matches);
  counters_.waiting_for_rows.Add(-static_cast<int64_t>(tasks.size()));
  for (const SectionTask* task : tasks) {
    if (task->is_pull) parking_.Unpark();
  }
  return tasks;
}

void ColdRowLoader::Receive(uint64_t fetch, FetchedRows fetched,
                            absl::FunctionRef<void()> resume) {
  if (fetch != fetch_ || fetching_.empty()) return;
  Insert(fetched);
  StartFetch();
  resume();
  lost_.clear();
}

void ColdRowLoader::Reset() {
  wanted_.clear();
  fetching_.clear();
  record_rows_.clear();
}

// Returns the fetch that brings the last of the rows.
uint64_t ColdRowLoader::Want(const TableShard& table,
                             absl::Span<const Key> cold) {
  const TableId id = table.config().id;
  const auto fetching = fetching_.find(id);
  bool later = false;
  for (const Key key : cold) {
    if (fetching != fetching_.end() && fetching->second.places.contains(key)) {
      continue;
    }
    ColdRows& wanted = wanted_[id];
    wanted.record_bytes = table.layout().record_bytes();
    wanted.places.insert_or_assign(key, *table.FindCold(key));
    later = true;
  }
  const uint64_t brings = later ? fetch_ + 1 : fetch_;
  StartFetch();
  return brings;
}

void ColdRowLoader::StartFetch() {
  if (!fetching_.empty() || wanted_.empty()) return;
  fetching_ = std::exchange(wanted_, {});
  fetch_started_ = clock_.Now();
  start_read_(++fetch_, fetching_);
}

void ColdRowLoader::Insert(FetchedRows& fetched) {
  lost_ = std::move(fetched.failed);
  const absl::Duration took = clock_.Now() - fetch_started_;
  counters_.fetch_ns.Record(
      static_cast<uint64_t>(absl::ToInt64Nanoseconds(took)));
  counters_.rows_fetched.Add(fetched.spilled.rows.size() +
                             fetched.rows.rows.size());
  const ColdTables asked = std::exchange(fetching_, {});
  // A row that was deleted during the read may have been evicted again since.
  std::erase_if(lost_, [&](const auto& lost) {
    const auto [id, key] = lost.first;
    const TableShard* table = tables_.Find(id);
    const SpillPlace* place = table == nullptr ? nullptr : table->FindCold(key);
    return place == nullptr || *place != asked.at(id).places.at(key);
  });
  const auto take = [&](const ShardFlush& rows,
                        absl::Span<const SpillPlace> places) {
    for (size_t i = 0; i < rows.rows.size(); ++i) {
      const RowRecord& row = rows.rows[i];
      TableShard* table = tables_.Find(row.table);
      if (table == nullptr) continue;
      // An aborted checkpoint may have stored a row ahead of the log.
      tables_.NoteStoredRow(rows.RecordLsn(row));
      const absl::string_view record = rows.Record(row);
      const SpillPlace was = asked.at(row.table).places.at(row.key);
      const absl::Status taken = table->FetchBack(
          absl::MakeConstSpan(reinterpret_cast<const uint8_t*>(record.data()),
                              record.size()),
          was, i < places.size() ? places[i] : was);
      if (!taken.ok()) lost_[{row.table, row.key}] = taken;
    }
  };
  take(fetched.spilled, {});
  take(fetched.rows, fetched.places);
}

}  // namespace paramo
