// TableShard: which rows are in memory, and which only in the store.
#include <algorithm>
#include <cstring>

#include "absl/algorithm/container.h"
#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/store/runs/record.h"
#include "common/store/runs/run.h"
#include "server/table/admission.h"
#include "server/table/table_shard.h"

namespace paramo {

// ---- Loading ----------------------------------------------------------------

void TableShard::ExpectRecords(const RunSet* runs) {
  if (runs == nullptr) {
    row_budget_.Expect(0);
    return stub_budget_.Expect(0);
  }
  newest_lsn_ = std::max(newest_lsn_, runs->newest_lsn);
  generations_.Load(*runs);
  const uint64_t rows = runs->bytes() / rows_.record_bytes();
  row_budget_.Expect(rows);
  if (config_->admit_after > 1) stub_budget_.Expect(runs->records());
}

absl::Status TableShard::Restore(absl::string_view record, uint64_t sequence) {
  PARAMO_RETURN_IF_ERROR(CheckRecord(record));
  const RowHeader header = CopyHeader(record);
  const Part part = IsPendingRecord(record) ? Part::kStubs : Part::kRows;
  if (part == Part::kRows && rows() >= rows_max_) {
    return absl::ResourceExhaustedError(
        absl::StrCat("shard ", shard_, " has more than ", rows_max_,
                     " rows of table ", config_->name));
  }
  const bool fits =
      pool(part).resident_bytes() + pool(part).stride() <= budget(part);
  if (fits && FindRecord(header.key)) {
    return absl::DataLossError(absl::StrCat("the row of key ", header.key,
                                            " of table ", config_->name,
                                            " comes twice"));
  }
  newest_lsn_ = std::max(newest_lsn_, header.lsn);
  if (part == Part::kStubs) {
    CountPending(header, +1);
    if (fits) generations_.NoteRead({part, AddStub(header)}, sequence);
  } else if (fits) {
    const uint32_t row = AddRow(record, sequence);
    if (IsSummed(row)) checksum_ += HashOf(rows_.Row(row));
  } else {
    other_checksum_ += HashOf(record);
  }
  if (!fits) budget_of(part).SetEvicted(cold(part) + 1);
  return absl::OkStatus();
}

absl::Status TableShard::CheckRecord(absl::string_view record) const {
  if (IsPendingRecord(record)) return absl::OkStatus();
  if (record.size() != rows_.record_bytes()) {
    return absl::DataLossError(absl::StrCat(
        "a stored row of table ", config_->name, " has ", record.size(),
        " bytes instead of ", rows_.record_bytes(),
        "; the data directory is damaged or belongs to another table"));
  }
  if (format_.IsFinite(record)) return absl::OkStatus();
  return absl::DataLossError(absl::StrCat(
      "the stored row of key ", RecordKey(record), " of table ", config_->name,
      " holds a NaN or an infinity; the data directory is damaged"));
}

// The caller adds the row to the checksum.
uint32_t TableShard::AddRow(absl::string_view record, uint64_t sequence) {
  const uint32_t row = AllocateRow();
  std::memcpy(rows_.Row(row), record.data(), record.size());
  rows_.Link(row);
  generations_.NoteRead({Part::kRows, row}, sequence);
  return row;
}

// ---- Evicting ---------------------------------------------------------------

void TableShard::UpdateBudget(uint32_t shard_count, RowMemory* memory) {
  row_budget_.Update(
      config_->memory_budget > 0 ? BudgetOf(*config_, shard_count) : kUnlimited,
      memory);
  stub_budget_.Update(kUnlimited, memory);
}

void TableShard::FitBudget(uint32_t shard_count, RowMemory* memory) {
  UpdateBudget(shard_count, memory);
  for (const Part part : {Part::kRows, Part::kStubs}) {
    Evict(budget(part), pool(part).size(), part);
    Shrink(budget(part), pool(part).slots(), part);
  }
}

PoolState TableShard::StateOf(Part part) const {
  const RowPool& records = pool(part);
  PoolState state = {.budget = budget(part) / records.stride(),
                     .size = records.size(),
                     .dirty = records.dirty(),
                     .in_flush = records.in_flush()};
  if (part == Part::kStubs) return state;
  // Most rows that await a push were announced.
  const std::shared_ptr<const ProtectedKeys> announced = protected_.lock();
  state.kept = std::max(records.awaited(), announced ? announced->size() : 0);
  return state;
}

std::shared_ptr<ProtectedKeys> TableShard::Protect() {
  std::shared_ptr<ProtectedKeys> keys = protected_.lock();
  if (keys == nullptr) protected_ = keys = std::make_shared<ProtectedKeys>();
  return keys;
}

size_t TableShard::Evict(uint64_t bytes, size_t rows_max, Part part) {
  RowPool& pool = mutable_pool(part);
  const uint64_t wanted = bytes / pool.stride();
  if (pool.size() <= wanted) return 0;
  // A budget that has shrunk since the keys were announced comes first.
  std::shared_ptr<const ProtectedKeys> kept = protected_.lock();
  if (kept != nullptr &&
      kept->size() > KeptRecordsMax(budget(part) / pool.stride())) {
    kept = nullptr;
  }
  uint64_t now_cold = cold(part);
  const size_t evicted = pool.Evict(
      std::min<uint64_t>(rows_max, pool.size() - wanted),
      [&](uint32_t row) {
        generations_.NoteRemoved({part, row});
        if (part == Part::kStubs) {
          now_cold += pool.Header(row).count > 0 ? 1 : 0;
          return;
        }
        const uint64_t hash = HashOf(pool.Row(row));
        other_checksum_ += hash;
        if (IsSummed(row)) checksum_ -= hash;
        ++now_cold;
      },
      kept.get());
  budget_of(part).SetEvicted(now_cold);
  budget_of(part).NoteChange(evicted);
  return evicted;
}

size_t TableShard::Shrink(uint64_t bytes, size_t rows_max, Part part) {
  const size_t released = mutable_pool(part).Shrink(
      bytes, rows_max, [&](uint32_t from, uint32_t to) {
        generations_.NoteMoved({part, from}, to);
        if (part == Part::kRows && IsSummed(to) && !IsSummed(from)) {
          checksum_ += HashOf(rows_.Row(to));
        }
      });
  summed_ = std::min<size_t>(summed_, rows_.slots());
  budget_of(part).NoteChange(std::max<size_t>(released, 1));  // or its block
  return released;
}

// ---- Fetching ---------------------------------------------------------------

RowPins TableShard::Pin(absl::Span<const Key> keys, std::vector<Key>& missing,
                        std::vector<Key>& cold) {
  RowPins::Set rows = rows_.NewPins();
  rows.Reserve(keys.size());
  const size_t first_missing = missing.size();
  RowFinder finder = rows_.Finder(keys, sizeof(RowHeader));
  for (const Key key : keys) {
    const uint32_t row = finder.Next();
    if (row == kNoRow) {
      missing.push_back(key);
      continue;
    }
    rows.Add(row);
  }
  const auto rest = absl::MakeConstSpan(missing).subspan(first_missing);
  if (rest.empty()) return {std::move(rows), {}};

  RowPins::Set stubs = stubs_.NewPins();
  const size_t first_cold = cold.size();
  RowFinder stub_finder = stubs_.Finder(rest, sizeof(RowHeader));
  for (const Key key : rest) {
    const uint32_t stub = stub_finder.Next();
    if (stub == kNoRow) {
      cold.push_back(key);
      continue;
    }
    stubs.Add(stub);
  }
  KeepCold(cold, first_cold);
  return {std::move(rows), std::move(stubs)};
}

bool TableShard::MayBeCold(Key key) const {
  if (!has_cold() || FindRecord(key)) return false;
  std::vector<Key> keys = {key};
  KeepCold(keys, 0);
  return !keys.empty();
}

void TableShard::KeepCold(std::vector<Key>& keys, size_t first) const {
  if (!has_cold()) return keys.resize(first);
  if (store_ == nullptr || first == keys.size()) return;
  const std::shared_ptr<const RunSet> set = stored_runs();
  constexpr size_t kKeysTogether = 16;
  size_t kept = first;
  for (size_t begin = first; begin < keys.size(); begin += kKeysTogether) {
    const auto group = absl::MakeConstSpan(keys).subspan(begin, kKeysTogether);
    const uint32_t stored = MayBeStored(set->runs, group);
    for (size_t i = 0; i < group.size(); ++i) {
      if ((stored >> i & 1) != 0 ||
          absl::c_binary_search(fetching_, group[i])) {
        keys[kept++] = group[i];
      }
    }
  }
  keys.resize(kept);
}

void TableShard::BeginFetch(std::vector<Key>& keys) {
  if (!has_cold()) keys.clear();
  absl::c_sort(keys);
  keys.erase(std::unique(keys.begin(), keys.end()), keys.end());
  for (const Key key : keys) rows_.PrefetchKey(key);
  std::erase_if(keys, [&](Key key) { return FindRecord(key).has_value(); });
  fetching_ = keys;
}

// A step fetches a few rows of each table, which then allocates nothing.
void TableShard::EndFetch() {
  constexpr size_t kKeptKeysMax = 32;
  fetching_.clear();
  if (fetching_.capacity() > kKeptKeysMax) fetching_.shrink_to_fit();
}

absl::Status TableShard::FetchBack(absl::string_view record) {
  PARAMO_RETURN_IF_ERROR(CheckRecord(record));
  const RowHeader header = CopyHeader(record);
  const Part part = IsPendingRecord(record) ? Part::kStubs : Part::kRows;
  if (cold(part) == 0 || FindRecord(header.key)) {
    return absl::DataLossError(absl::StrCat("the store has a row of key ",
                                            header.key, " that table ",
                                            config_->name, " did not evict"));
  }
  budget_of(part).SetEvicted(cold(part) - 1);
  hits_.AddRead();
  NoteMove(header.key);
  if (part == Part::kStubs) {
    generations_.NoteRead({part, AddStub(header)}, /*sequence=*/0);
  } else {
    const uint32_t row = AddRow(record, /*sequence=*/0);
    const uint64_t hash = HashOf(rows_.Row(row));
    other_checksum_ -= hash;
    if (IsSummed(row)) checksum_ += hash;
  }
  return absl::OkStatus();
}

void TableShard::NoteNotStored(Key key) {
  if (!FindRecord(key)) AddStub({key, 0, 0, /*count=*/0, 0, 0});
}

}  // namespace paramo
