// Opening and reading the store.
#include "server/store/row_store.h"

#include <algorithm>
#include <functional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/store/big_endian.h"
#include "common/store/runs/record.h"
#include "common/store/runs/run_reader.h"
#include "server/store/disk/marks.h"

namespace paramo {
namespace {

absl::Status VisitRows(const RunSet& set, RunCursor& cursor,
                       RowStore::VisitLoaded visit) {
  for (;;) {
    PARAMO_ASSIGN_OR_RETURN(const absl::string_view record, cursor.Next());
    if (record.empty()) return absl::OkStatus();
    if (IsTombstone(record)) continue;
    PARAMO_RETURN_IF_ERROR(visit(record, set.runs[cursor.last_run()].sequence));
  }
}

}  // namespace

std::string StateEntryKey(ShardId shard) {
  std::string key(sizeof(shard), '\0');
  StoreBigEndian(shard, key.data());
  return key;
}

std::string RunsEntryKey(TableShardId id) {
  std::string key(sizeof(ShardId) + sizeof(TableId), '\0');
  StoreBigEndian(id.first, key.data());
  StoreBigEndian(id.second, key.data() + sizeof(ShardId));
  return key;
}

absl::StatusOr<std::unique_ptr<RowStore>> RowStore::Open(
    const std::string& data_dir, const RowStoreOptions& options) {
  PARAMO_ASSIGN_OR_RETURN(const auto mark, PrepareMark(data_dir, "rows"));
  PARAMO_ASSIGN_OR_RETURN(
      auto pages, PageStore::Open(data_dir, mark, options.create, options.reads));
  std::unique_ptr<RowStore> store(new RowStore(std::move(pages), options));
  if (store->needs_migration()) return store;
  store->damage_ = Annotate(store->ReadDirectory(),
                            absl::StrCat("opening ", data_dir, "/rows"));
  if (store->damage_.ok() || absl::IsDataLoss(store->damage_)) return store;
  return store->damage_;
}

RowStore::RowStore(std::unique_ptr<PageStore> pages,
                   const RowStoreOptions& options)
    : pages_(std::move(pages)), directory_(options.index_bytes_max) {
  pages_->SetDamageHandler(std::bind_front(&RowStore::OnReadError, this));
}

RowStore::~RowStore() = default;

// Files that no entry names are released here, and deleted by the next write.
absl::Status RowStore::ReadDirectory() {
  const auto files = pages_->TakeFiles();
  MutexLock lock(commit_mu_);
  return pages_->ScanEntries(
      [&](absl::string_view key, absl::string_view value) -> absl::Status {
        commit_mu_.AssertHeld();
        if (key.size() != sizeof(ShardId) + sizeof(TableId)) {
          return absl::OkStatus();
        }
        PARAMO_ASSIGN_OR_RETURN(RunSet set, DecodeRunSet(value));
        for (Run& run : set.runs) {
          run.sequence = next_sequence_++;
          // Reading a run without a file reports the loss, for its shard alone.
          // It must not find the pages of a new file with the same number.
          pages_->ReserveFileId(run.extent.file);
          const auto file = files.find(run.extent.file);
          if (file != files.end()) run.file = file->second;
        }
        directory_.Set({LoadBigEndian<ShardId>(key.data()),
                        LoadBigEndian<TableId>(key.data() + sizeof(ShardId))},
                       std::move(set));
        return absl::OkStatus();
      });
}

absl::Status RowStore::ScanShard(TableId table, ShardId shard,
                                 Visit visit) const {
  if (needs_migration()) return pages_->ScanRowLayout(table, shard, visit);
  if (damage_.ok()) return ScanRuns(*Runs(table, shard), visit);
  PARAMO_ASSIGN_OR_RETURN(const std::optional<std::string> entry,
                          pages_->GetEntry(RunsEntryKey({shard, table})));
  if (!entry) return absl::OkStatus();
  PARAMO_ASSIGN_OR_RETURN(const RunSet set, DecodeRunSet(*entry));
  return ScanRuns(set, visit);
}

absl::Status RowStore::ScanRuns(const RunSet& set, Visit visit) const {
  return LoadRuns(
      set, [&](absl::string_view record, uint64_t) { return visit(record); });
}

absl::Status RowStore::LoadRuns(const RunSet& set, VisitLoaded visit) const {
  RunCursor cursor(*pages_, set.runs);
  return VisitRows(set, cursor, visit);
}

absl::Status RowStore::LoadTable(TableId table, ShardId shard,
                                 VisitLoaded visit) {
  RunSet set = *Runs(table, shard);
  if (set.runs.empty()) return absl::OkStatus();
  const uint64_t records = set.records();
  std::vector<std::vector<Key>> first_keys(set.runs.size());
  for (Run& run : set.runs) {
    run.filter = KeyFilter(
        directory_.DensityFor(run.extent.records, records).filter_bytes);
    run.record_bytes_max = 0;
  }
  const auto add_to_index = [&](size_t index, const PageView& page) {
    Run& run = set.runs[index];
    first_keys[index].push_back(RecordKey(page[0]));
    for (size_t i = 0; i < page.size(); ++i) {
      run.filter.Prefetch(KeyFilter::HashOf(RecordKey(page[i])));
    }
    for (size_t i = 0; i < page.size(); ++i) {
      run.filter.Add(KeyFilter::HashOf(RecordKey(page[i])));
      run.record_bytes_max = std::max(run.record_bytes_max, page[i].size());
    }
  };
  RunCursor cursor(*pages_, set.runs, /*from=*/0, add_to_index);
  PARAMO_RETURN_IF_ERROR(VisitRows(set, cursor, visit));
  for (size_t i = 0; i < set.runs.size(); ++i) {
    set.runs[i].SetFirstKeys(first_keys[i]);
  }
  MutexLock lock(commit_mu_);
  directory_.Set({shard, table}, std::move(set));
  directory_.FitIndexes();
  return absl::OkStatus();
}

absl::StatusOr<std::optional<std::string>> RowStore::LoadState(
    ShardId shard) const {
  auto state = pages_->GetEntry(StateEntryKey(shard));
  if (state.ok()) return state;
  return Annotate(state.status(),
                  absl::StrCat("reading the state of shard ", shard));
}

absl::StatusOr<uint32_t> RowStore::CountStoredShards() const {
  uint32_t count = 0;
  PARAMO_RETURN_IF_ERROR(
      pages_->ScanEntries([&](absl::string_view key, absl::string_view) {
        if (key.size() == sizeof(ShardId)) {
          count = std::max(count, LoadBigEndian<ShardId>(key.data()) + 1);
        }
        return absl::OkStatus();
      }));
  return count;
}

// A running server takes any error of the disk for damage, because a bad sector
// gives EIO. A starting one must not: it would set the shard aside for good.
absl::Status RowStore::OnReadError(const RunExtent& run,
                                   const absl::Status& cause) {
  if (on_damage_ ? absl::IsResourceExhausted(cause)
                 : !absl::IsDataLoss(cause)) {
    return cause;
  }
  const std::optional<TableShardId> id = directory_.MarkDamaged(run);
  if (!on_damage_) return cause;
  if (!id) {
    return absl::UnavailableError(absl::StrCat(
        "rows that have been replaced could not be read: ", cause.message()));
  }
  std::string path = absl::StrCat(run.file);
  for (const PageStore::FileInfo& file : pages_->ListFiles()) {
    if (file.id == run.file) path = file.path;
  }
  return on_damage_(id->first, path,
                    absl::DataLossError(absl::StrCat(
                        "row file ", path, " is damaged: ", cause.message())));
}

std::vector<RunExtent> RowStore::ListRuns() const {
  std::vector<RunExtent> runs;
  for (const TableShardId& id : directory_.List()) {
    const std::shared_ptr<const RunSet> set = directory_.Get(id);
    for (const Run& run : set->runs) runs.push_back(run.extent);
  }
  return runs;
}

RowStoreStats RowStore::Stats() const {
  const RunDirectory::Totals totals = directory_.totals();
  return {.runs = totals.runs,
          .run_bytes = totals.run_bytes,
          .records = totals.records,
          .index_bytes = totals.index_bytes,
          .index_bytes_needed = totals.index_bytes_needed,
          .ingests = ingests_.load(std::memory_order_relaxed),
          .rows_ingested = rows_ingested_.load(std::memory_order_relaxed),
          .bytes_ingested = bytes_ingested_.load(std::memory_order_relaxed),
          .bytes_merged = bytes_merged_.load(std::memory_order_relaxed)};
}

}  // namespace paramo
