// Helpers for tests of runs, merges and the files that hold them.
#pragma once

#include <algorithm>
#include <filesystem>
#include <string>
#include <utility>
#include <vector>

#include "common/store/runs/record.h"
#include "common/store/runs/run_lookup.h"
#include "common/store/runs/run_reader.h"
#include "tests/unit/server/store/store_test_util.h"

namespace paramo {

inline constexpr uint64_t kTestRecordBytes = 272;  // MakeRecord's default

// 1, or another seed for each repetition under --gtest_shuffle.
inline uint64_t StoreTestSeed() {
  return GTEST_FLAG_GET(shuffle)
             ? testing::UnitTest::GetInstance()->random_seed()
             : 1;
}

inline std::string TombstoneOf(Key key, Lsn lsn) {
  return MakeRecord(key, lsn, kTombstoneBytes);
}

// Declares that the flush's table has `live_rows` and is not all in memory.
inline ShardFlush WithColdUse(ShardFlush flush, uint64_t live_rows) {
  flush.tables.push_back(
      {.table = flush.rows.front().table,
       .use = {.live_bytes = live_rows * kTestRecordBytes, .resident = false}});
  return flush;
}

// Declares that the flush has all rows of its table.
inline ShardFlush AsFullSweep(const RowStore& store, ShardFlush flush) {
  const TableId table = flush.rows.front().table;
  flush.tables.push_back(
      {.table = table,
       .use = {.live_bytes = flush.arena.size()},
       .replaces_up_to = store.Runs(table, flush.shard)->newest_sequence()});
  return flush;
}

inline absl::Status MergeUntilDone(RowStore& store,
                                   const RowStore::MergeLimits& limits = {}) {
  for (int i = 0; i < 1000; ++i) {
    PARAMO_ASSIGN_OR_RETURN(const bool merged, store.MergeSome(limits));
    if (!merged) return absl::OkStatus();
  }
  return absl::InternalError("merging does not end");
}

inline absl::Status IgnoreRecord(absl::string_view) { return absl::OkStatus(); }
inline absl::Status IgnoreLoaded(absl::string_view, uint64_t) {
  return absl::OkStatus();
}

// The record of each key; empty if it is not stored.
inline absl::StatusOr<std::vector<std::string>> LookUpRows(
    const RowStore& store, const RunSet& set, const std::vector<Key>& keys) {
  std::vector<KeyLookup> lookups;
  lookups.reserve(keys.size());
  for (const Key key : keys) lookups.push_back({set.runs, key});
  absl::Status status;
  std::vector<std::string> records(keys.size());
  FindRecords(store.pages(), lookups, [&](size_t i, const auto& record) {
    status.Update(record.status());
    if (record.ok() && !IsTombstone(*record)) records[i] = std::string(*record);
  });
  PARAMO_RETURN_IF_ERROR(status);
  return records;
}

inline absl::StatusOr<std::string> LookUpRow(const RowStore& store,
                                             TableId table, ShardId shard,
                                             Key key) {
  PARAMO_ASSIGN_OR_RETURN(const std::vector<std::string> records,
                          LookUpRows(store, *store.Runs(table, shard), {key}));
  return records[0];
}

// The sizes and paths of the store's SST files, largest first.
inline std::vector<std::pair<uint64_t, std::string>> ListSstFiles(
    const std::string& data_dir) {
  std::vector<std::pair<uint64_t, std::string>> files;
  for (const auto& entry :
       std::filesystem::directory_iterator(data_dir + "/rows")) {
    std::error_code deleted;
    const uint64_t bytes = entry.file_size(deleted);
    if (!deleted && entry.path().extension() == ".sst") {
      files.emplace_back(bytes, entry.path());
    }
  }
  std::sort(files.rbegin(), files.rend());
  return files;
}

inline uint64_t SstBytes(const std::string& data_dir) {
  uint64_t total = 0;
  for (const auto& [bytes, path] : ListSstFiles(data_dir)) total += bytes;
  return total;
}

// Waits, because RocksDB unlinks files on a background thread.
inline testing::AssertionResult ShrinksTo(const std::string& data_dir,
                                          uint64_t bytes) {
  if (WaitUntil([&] { return SstBytes(data_dir) <= bytes; })) {
    return testing::AssertionSuccess();
  }
  return testing::AssertionFailure()
         << "the store has " << SstBytes(data_dir) << " bytes, above " << bytes;
}

}  // namespace paramo
