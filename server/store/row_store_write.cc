// How rows reach the disk: sort each table shard's records, write them as runs
// into one file, and commit the file with the new run lists and states.
#include <algorithm>
#include <deque>
#include <span>
#include <utility>

#include "absl/algorithm/container.h"
#include "absl/strings/str_cat.h"
#include "common/base/fault_point.h"
#include "common/base/sort_by_key.h"
#include "common/base/status.h"
#include "common/mem/prefetch.h"
#include "common/store/runs/record.h"
#include "common/store/runs/run_writer.h"
#include "server/store/row_store.h"

namespace paramo {
namespace {

struct SortedRecord {
  Key key;
  absl::string_view record;
};

// What a batch has for one table shard.
struct TableBatch {
  std::vector<SortedRecord> records;
  uint64_t bytes = 0;
  size_t record_bytes_max = 0;
  std::optional<TableUse> use;
  uint64_t replaces_up_to = 0;
  Lsn newest_lsn = 0;
  std::optional<Run> run;
};
using TableBatches = std::map<TableShardId, TableBatch>;

TableBatches GroupByTable(std::span<const ShardFlush> batch) {
  TableBatches tables;
  for (const ShardFlush& flush : batch) {
    TableBatch* table = nullptr;
    TableId id = 0;
    for (const RowRecord& row : flush.rows) {
      if (table == nullptr || row.table != id) {
        id = row.table;
        table = &tables[{flush.shard, id}];
      }
      table->records.push_back({row.key, flush.Record(row)});
      table->bytes += row.bytes;
      table->record_bytes_max =
          std::max<size_t>(table->record_bytes_max, row.bytes);
    }
    for (const TableFlush& about : flush.tables) {
      table = &tables[{flush.shard, about.table}];
      table->use = about.use;
      table->replaces_up_to =
          std::max(table->replaces_up_to, about.replaces_up_to);
    }
  }
  return tables;
}

// `resident` applies to the tables whose use the batch does not state.
bool ShouldAlign(const TableBatches& tables, bool resident) {
  AlignmentChoice choice;
  for (const auto& [id, table] : tables) {
    choice.AddRun(table.bytes, table.record_bytes_max,
                  table.use ? table.use->resident : resident);
  }
  return choice.aligned();
}

// Keeps the record with the highest lsn of each key (invariant 2).
void SortRecords(std::vector<SortedRecord>& records) {
  SortByKey(std::span(records),
            [](const SortedRecord& sorted) { return sorted.key; });
  size_t kept = 0;
  for (const SortedRecord& next : records) {
    if (kept == 0 || records[kept - 1].key != next.key) {
      records[kept++] = next;
    } else if (RecordLsn(next.record) > RecordLsn(records[kept - 1].record)) {
      records[kept - 1] = next;
    }
  }
  records.resize(kept);
}

absl::Status WriteRun(RunWriter& writer, RunDensity density,
                      bool keep_tombstones, TableBatch& table) {
  // The sort leaves the records scattered over the arenas.
  constexpr size_t kAhead = 8;
  std::vector<SortedRecord>& records = table.records;
  SortRecords(records);
  writer.Begin(density);
  for (size_t i = 0; i < records.size(); ++i) {
    if (i + kAhead < records.size()) {
      const absl::string_view ahead = records[i + kAhead].record;
      Prefetch(ahead.data(), std::min<size_t>(ahead.size(), 1024));
    }
    const absl::string_view record = records[i].record;
    table.newest_lsn = std::max(table.newest_lsn, RecordLsn(record));
    if (keep_tombstones || !IsTombstone(record)) {
      PARAMO_RETURN_IF_ERROR(writer.Add(record));
    }
  }
  PARAMO_ASSIGN_OR_RETURN(table.run, writer.End());
  return absl::OkStatus();
}

}  // namespace

absl::Status RowStore::Ingest(const FlushBatch& batch, Pace pace) {
  TableBatches tables = GroupByTable(batch);
  PageStore::Entries states;
  uint64_t bytes = 0;
  for (const ShardFlush& flush : batch) {
    bytes += flush.arena.size();
    if (!flush.state.empty()) states[StateEntryKey(flush.shard)] = flush.state;
  }
  if (tables.empty() && states.empty()) return absl::OkStatus();
  SpaceClaims::Claim space(space_claims_);
  space.Add(bytes);

  const bool fetched = absl::c_any_of(tables, [](const auto& entry) {
    return entry.second.use && !entry.second.use->resident;
  });
  const bool aligned = !disk_full() && ShouldAlign(tables, /*resident=*/true);
  PARAMO_ASSIGN_OR_RETURN(const auto file,
                          pages_->NewFile({.fetched = fetched,
                                           .hurried = pace == Pace::kHurried,
                                           .aligned = aligned,
                                           .bytes = bytes}));
  RunWriter writer(*file);
  RunExtent written;
  for (auto& [id, table] : tables) {
    const std::shared_ptr<const RunSet> old = directory_.Get(id);
    PARAMO_RETURN_IF_ERROR(WriteRun(
        writer, directory_.DensityFor(table.records.size(), old->records()),
        /*keep_tombstones=*/old->newest_sequence() > table.replaces_up_to,
        table));
    space.Release(table.bytes);
    if (!table.run) continue;
    written.records += table.run->extent.records;
    written.bytes += table.run->extent.bytes;
  }
  PARAMO_RETURN_IF_ERROR(file->Finish());
  FaultPoint("server.flush.written");

  {
    MutexLock lock(commit_mu_);
    Changes changes;
    for (auto& [id, table] : tables) {
      if (table.records.empty() && table.replaces_up_to == 0) continue;
      RunSet& set = changes[id].emplace(*directory_.Get(id));
      std::erase_if(set.runs, [up_to = table.replaces_up_to](const Run& run) {
        return run.sequence <= up_to;
      });
      set.newest_lsn = std::max(set.newest_lsn, table.newest_lsn);
      if (!table.run) continue;
      table.run->sequence = next_sequence_++;
      set.runs.push_back(*std::move(table.run));
    }
    PARAMO_RETURN_IF_ERROR(
        Commit(file.get(), std::move(changes), std::move(states)));
    for (const auto& [id, table] : tables) {
      if (table.use) directory_.SetUse(id, *table.use);
    }
  }
  FaultPoint("server.flush.committed");
  ingests_.fetch_add(1, std::memory_order_relaxed);
  rows_ingested_.fetch_add(written.records, std::memory_order_relaxed);
  bytes_ingested_.fetch_add(written.bytes, std::memory_order_relaxed);
  pages_->DeleteReleasedFiles();
  return absl::OkStatus();
}

absl::Status RowStore::Stage(const ShardFlush& rows, Staged& staged) {
  TableBatches tables = GroupByTable({&rows, 1});
  const bool aligned = ShouldAlign(tables, /*resident=*/false);
  PARAMO_ASSIGN_OR_RETURN(const auto writing,
                          pages_->NewFile({.fetched = true,
                                           .hurried = true,
                                           .aligned = aligned,
                                           .bytes = rows.arena.size()}));
  RunWriter writer(*writing);
  for (auto& [id, table] : tables) {
    PARAMO_RETURN_IF_ERROR(
        WriteRun(writer, directory_.DensityFor(table.records.size(), 0),
                 /*keep_tombstones=*/true, table));
  }
  PARAMO_RETURN_IF_ERROR(writing->Finish());
  PARAMO_ASSIGN_OR_RETURN(const auto file, pages_->Commit(writing.get(), {}));
  MutexLock lock(commit_mu_);
  for (auto& [id, table] : tables) {
    if (!table.run) continue;
    table.run->file = file;
    table.run->sequence = next_sequence_++;
    RunSet& set = staged[id.second];
    set.runs.push_back(*std::move(table.run));
    set.newest_lsn = std::max(set.newest_lsn, table.newest_lsn);
  }
  return absl::OkStatus();
}

absl::Status RowStore::ReplaceShard(ShardId shard, const Staged& staged,
                                    absl::string_view state) {
  {
    MutexLock lock(commit_mu_);
    Changes changes;
    for (const TableShardId& id : directory_.List()) {
      if (id.first == shard) changes[id] = std::nullopt;
    }
    for (const auto& [table, set] : staged) changes[{shard, table}] = set;
    PageStore::Entries states = {{StateEntryKey(shard), std::nullopt}};
    if (!state.empty()) states.begin()->second = state;
    PARAMO_RETURN_IF_ERROR(
        Commit(nullptr, std::move(changes), std::move(states)));
  }
  pages_->DeleteReleasedFiles();
  return absl::OkStatus();
}

absl::Status RowStore::DropShard(ShardId shard) {
  return Annotate(ReplaceShard(shard, {}, /*state=*/""),
                  absl::StrCat("dropping shard ", shard));
}

absl::Status RowStore::DropTable(TableId table) {
  return Annotate(
      DropWhere([table](TableId of, ShardId) { return of == table; }),
      absl::StrCat("dropping table ", table));
}

absl::Status RowStore::DropWhere(
    absl::FunctionRef<bool(TableId, ShardId)> matches) {
  {
    MutexLock lock(commit_mu_);
    Changes changes;
    for (const TableShardId& id : directory_.List()) {
      if (matches(id.second, id.first)) changes[id] = std::nullopt;
    }
    if (changes.empty()) return damage_;
    PARAMO_RETURN_IF_ERROR(Commit(nullptr, std::move(changes), {}));
  }
  pages_->DeleteReleasedFiles();
  return absl::OkStatus();
}

absl::Status RowStore::Commit(const PageFileWriter* file, Changes changes,
                              PageStore::Entries states) {
  PARAMO_RETURN_IF_ERROR(damage_);
  std::deque<std::string> encoded;
  for (const auto& [id, set] : changes) {
    auto& entry = states[RunsEntryKey(id)];
    if (set) entry = encoded.emplace_back(EncodeRunSet(*set));
  }
  PARAMO_ASSIGN_OR_RETURN(const auto committed, pages_->Commit(file, states));
  for (auto& [id, set] : changes) {
    for (size_t i = 0; set && i < set->runs.size(); ++i) {
      Run& run = set->runs[i];
      if (committed && run.extent.file == committed->id()) run.file = committed;
    }
    directory_.Set(id, std::move(set));
  }
  directory_.FitIndexes();
  return absl::OkStatus();
}

}  // namespace paramo
