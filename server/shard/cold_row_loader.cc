#include "server/shard/cold_row_loader.h"
#include "absl/algorithm/container.h"

namespace paramo {

ColdRowLoader::HeldRows ColdRowLoader::Hold(TableShard& table,
                                            absl::Span<const Key> keys,
                                            TableShard::Look look) {
  HeldRows held;
  std::vector<Key> cold;
  held.pins = table.Pin(keys, held.missing, cold, look);
  for (const Key key : cold) {
    const auto lost = lost_.find({table.config().id, key});
    if (lost == lost_.end()) continue;
    held.failed = lost->second;
    return held;
  }
  if (!cold.empty()) held.fetch = Want(table.config().id, cold);
  return held;
}

Refusal ColdRowLoader::HoldFor(TableShard& table, TablePart& part, bool waited,
                               uint64_t& fetch) {
  const bool again = waited && part.pinned != nullptr;
  if (part.pinned == nullptr) part.pinned = std::make_unique<PinnedRows>();
  // A pinned row may have been deleted, created again and evicted.
  const absl::Span<const Key> keys = again && table.newest_deletion() == 0
                                         ? absl::MakeSpan(part.pinned->missing)
                                         : part.keys;
  HeldRows held = Hold(
      table, keys, again ? TableShard::Look::kAgain : TableShard::Look::kFirst);
  part.pinned->pins.Add(std::move(held.pins));
  part.pinned->missing = std::move(held.missing);
  fetch = std::max(fetch, held.fetch);
  return {held.failed, wire::Reason::kStore};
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
uint64_t ColdRowLoader::Want(TableId table, absl::Span<const Key> cold) {
  const auto fetching = fetching_.find(table);
  bool later = false;
  for (const Key key : cold) {
    if (fetching != fetching_.end() &&
        absl::c_binary_search(fetching->second, key)) {
      continue;
    }
    wanted_[table].insert(key);
    later = true;
  }
  const uint64_t brings = later ? fetch_ + 1 : fetch_;
  StartFetch();
  return brings;
}

// A fetch that has no keys left still runs, because requests wait for it.
void ColdRowLoader::StartFetch() {
  if (!fetching_.empty() || wanted_.empty()) return;
  for (const auto& [id, wanted] : std::exchange(wanted_, {})) {
    std::vector<Key>& keys = fetching_[id];
    if (TableShard* table = tables_.Find(id)) {
      keys.assign(wanted.begin(), wanted.end());
      table->BeginFetch(keys);
    }
  }
  fetch_started_ = clock_.Now();
  start_read_(++fetch_, fetching_);
}

void ColdRowLoader::Insert(FetchedRows& fetched) {
  lost_ = std::move(fetched.failed);
  const absl::Duration took = clock_.Now() - fetch_started_;
  counters_.fetch_ns.Record(
      static_cast<uint64_t>(absl::ToInt64Nanoseconds(took)));
  counters_.rows_fetched.Add(fetched.rows.rows.size());
  auto row = fetched.rows.rows.begin();
  for (const auto& [id, keys] : std::exchange(fetching_, {})) {
    TableShard* table = tables_.Find(id);
    for (const Key key : keys) {
      const bool found =
          row != fetched.rows.rows.end() && row->table == id && row->key == key;
      const absl::string_view record = found ? fetched.rows.Record(*row++) : "";
      if (table == nullptr) continue;
      if (found) {
        const absl::Status taken = table->FetchBack(record);
        if (!taken.ok()) lost_[{id, key}] = taken;
      } else if (!lost_.contains({id, key})) {
        table->NoteNotStored(key);
      }
    }
    if (table != nullptr) table->EndFetch();
  }
}

}  // namespace paramo
