#include "server/shard/rows/cold_row_loader.h"

#include <algorithm>
#include <span>

#include "absl/algorithm/container.h"
#include "absl/strings/str_cat.h"

namespace paramo {
namespace {

// Fetched rows are in memory twice until they are inserted.
constexpr uint64_t kFetchBytes = uint64_t{4} << 20;
// PageFetcher has that many reads in flight, so more would save little.
constexpr size_t kGatheredRowsMax = 128;

bool Contains(const ColdTables& tables, TableId table, Key key) {
  const auto keys = tables.find(table);
  return keys != tables.end() && absl::c_binary_search(keys->second, key);
}

void SortDistinct(std::vector<Key>& keys) {
  absl::c_sort(keys);
  keys.erase(std::unique(keys.begin(), keys.end()), keys.end());
}

// Requests may ask for the same rows again and again, so the duplicates go
// before the list grows.
void MakeRoom(std::vector<Key>& keys, size_t count) {
  if (keys.size() + count <= keys.capacity()) return;
  SortDistinct(keys);
  keys.reserve(2 * keys.size() + count);
}

}  // namespace

ColdRowLoader::HeldRows ColdRowLoader::Hold(TableShard& table,
                                            std::span<const Key> keys) {
  HeldRows held;
  held.table = table.config().id;
  held.pins = table.Pin(keys, held.missing, held.cold);
  for (const Key key : held.cold) {
    const auto lost = lost_.find({held.table, key});
    if (lost == lost_.end()) continue;
    held.failed = lost->second;
    held.cold.clear();
    break;
  }
  return held;
}

Refusal ColdRowLoader::HoldFor(TableShard& table, TablePart& part,
                               bool waited) {
  const bool again = waited && part.pinned != nullptr;
  if (part.pinned == nullptr) part.pinned = std::make_unique<PinnedRows>();
  // A pinned row may have been deleted, created again and evicted.
  const std::span<const Key> keys = again && table.newest_deletion() == 0
                                        ? std::span(part.pinned->missing)
                                        : part.keys;
  HeldRows held = Hold(table, keys);
  part.pinned->pins.Add(std::move(held.pins));
  part.pinned->missing = std::move(held.missing);
  part.pinned->cold = std::move(held.cold);
  return {held.failed, wire::Reason::kStore};
}

Refusal ColdRowLoader::Load(SectionTask& task) {
  const auto has_cold = [](const TablePart& part) {
    return part.pinned != nullptr && !part.pinned->cold.empty();
  };
  if (absl::c_none_of(task.parts, has_cold)) return {};
  if (memory_ != nullptr) {
    uint64_t bytes = 0;
    for (const TablePart& part : task.parts) {
      if (has_cold(part))
        bytes += BytesOf(part.table(), part.pinned->cold.size());
    }
    if (bytes > memory_->load_bytes_max()) {
      return {
          absl::ResourceExhaustedError(absl::StrCat(
              "the request needs ", bytes,
              " bytes of evicted rows on one shard, and the server loads "
              "at most ",
              memory_->load_bytes_max(),
              "; send fewer keys at a time, or give the server more memory")),
          wire::Reason::kTooLarge};
    }
    if (!Enter(task.is_pull ? memory_->read_gate() : memory_->push_gate(),
               bytes, task.ticket)) {
      for (TablePart& part : task.parts) part.pinned.reset();
      task.fetch = kAfterGrant;
      return {};
    }
  }
  bool later = false;
  for (TablePart& part : task.parts) {
    if (!has_cold(part)) continue;
    later |= Want(part.table(), std::exchange(part.pinned->cold, {}));
  }
  // Within a batch the task resumes after each fetch, to pin what has arrived.
  task.fetch = later && batch_.empty() ? fetch_ + 1 : fetch_;
  StartFetch();
  return {};
}

bool ColdRowLoader::LoadRecord(std::vector<HeldRows> rows) {
  record_rows_ = std::move(rows);
  uint64_t bytes = 0;
  bool ready = true;
  for (const HeldRows& held : record_rows_) {
    bytes += BytesOf(held.table, held.cold.size());
    ready = ready && held.cold.empty();
  }
  if (ready) return true;
  if (memory_ != nullptr &&
      !Enter(memory_->read_gate(), bytes, record_ticket_)) {
    record_rows_.clear();
    return false;
  }
  loading_record_ = true;
  for (const HeldRows& held : record_rows_) Want(held.table, held.cold);
  StartFetch();
  record_fetch_ = fetch_;
  return false;
}

bool ColdRowLoader::RecordMustWait() const {
  if (record_ticket_ != nullptr && !record_ticket_->granted()) return true;
  return loading_record_ && !fetching_.empty() && fetch_ == record_fetch_;
}

bool ColdRowLoader::ReleaseRecord() {
  record_rows_.clear();
  loading_record_ = false;
  return std::exchange(record_ticket_, nullptr) != nullptr;
}

void ColdRowLoader::Prefetch(std::span<const TableKeys> parts,
                             uint64_t bytes_max) {
  uint64_t bytes = WantedBytes();
  ForEachCold(parts, [&](const TableKeys& cold) {
    const TableId table = cold.table->config().id;
    bytes += BytesOf(table, cold.keys.size());
    if (bytes <= bytes_max) Want(table, cold.keys);
    return bytes <= bytes_max;
  });
  StartFetch();
}

bool ColdRowLoader::Gather(std::span<const TableKeys> cold,
                           uint64_t bytes_max) {
  uint64_t bytes = WantedBytes();
  for (const auto& [table, keys] : cold) {
    bytes += BytesOf(table->config().id, keys.size());
    if (bytes > bytes_max) break;
    AddWanted(table->config().id, keys);
  }
  size_t rows = 0;
  for (const auto& [id, keys] : wanted_) rows += keys.size();
  return rows >= kGatheredRowsMax || bytes > bytes_max / 2;
}

void ColdRowLoader::FetchGathered() {
  is_due_ = !wanted_.empty();
  StartFetch();
}

void ColdRowLoader::Prefetch(const HeldRows& rows) {
  Want(rows.table, rows.cold);
  StartFetch();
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
  batch_.clear();
  fetching_.clear();
  ReleaseRecord();
}

// An upper bound: some keys may be duplicates, pending or not stored.
uint64_t ColdRowLoader::BytesOf(TableId table, size_t cold_keys) const {
  const TableShard* rows = tables_.Find(table);
  if (rows == nullptr) return 0;
  uint64_t bytes = 0;
  for (const auto part : TableShard::kParts) {
    const uint64_t records = std::min<uint64_t>(cold_keys, rows->cold(part));
    bytes += records * rows->pool(part).stride();
    cold_keys -= records;
  }
  return bytes;
}

// Takes a ticket unless there is one, and returns whether it is granted.
bool ColdRowLoader::Enter(LoadGate& gate, uint64_t bytes, TicketPtr& ticket) {
  if (ticket == nullptr) {
    ticket = std::make_unique<LoadGate::Ticket>(gate, bytes, granted_);
  } else {
    ticket->Cover(bytes);
  }
  return ticket->granted();
}

uint64_t ColdRowLoader::WantedBytes() const {
  uint64_t bytes = 0;
  for (const auto& [id, keys] : wanted_) bytes += BytesOf(id, keys.size());
  return bytes;
}

// Both return whether some of the rows come after the running fetch.
bool ColdRowLoader::Want(TableId table, std::span<const Key> cold) {
  const bool later = AddWanted(table, cold);
  is_due_ = is_due_ || later;
  return later;
}

bool ColdRowLoader::AddWanted(TableId table, std::span<const Key> cold) {
  bool later = false;
  std::vector<Key>* wanted = nullptr;
  for (const Key key : cold) {
    if (Contains(fetching_, table, key)) continue;
    later = true;
    if (Contains(batch_, table, key)) continue;
    if (wanted == nullptr) {
      wanted = &wanted_[table];
      MakeRoom(*wanted, cold.size());
    }
    wanted->push_back(key);
  }
  return later;
}

// A fetch that has no keys left still runs, because requests wait for it.
void ColdRowLoader::StartFetch() {
  if (!fetching_.empty()) return;
  if (batch_.empty() && std::exchange(is_due_, false)) {
    batch_.swap(wanted_);
    for (auto& [id, keys] : batch_) SortDistinct(keys);
  }
  if (batch_.empty()) return;
  for (uint64_t bytes = 0; bytes < kFetchBytes && !batch_.empty();) {
    const TableId id = batch_.begin()->first;
    std::vector<Key>& rest = batch_.begin()->second;
    TableShard* table = tables_.Find(id);
    const size_t stride = table == nullptr ? 1 : table->layout().stride();
    const size_t count = (kFetchBytes - bytes) / stride + 1;
    std::vector<Key>& keys = fetching_[id];
    if (table != nullptr && count < rest.size()) {
      keys.assign(rest.end() - static_cast<ptrdiff_t>(count), rest.end());
      rest.resize(rest.size() - count);
    } else {
      if (table != nullptr) keys = std::move(rest);
      batch_.erase(batch_.begin());
    }
    bytes += keys.size() * stride;
    if (table != nullptr) table->BeginFetch(keys);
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
  for (const auto& [id, keys] : fetching_) tables_.PrefetchTable(id);
  auto row = fetched.rows.rows.begin();
  for (const auto& [id, keys] : std::exchange(fetching_, {})) {
    TableShard* table = tables_.Find(id);
    if (table != nullptr) {
      const RowPool& pool = table->pool(TableShard::Part::kRows);
      for (const Key key : keys) pool.PrefetchKey(key);
    }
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
