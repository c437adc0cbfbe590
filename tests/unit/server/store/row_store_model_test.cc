// Random operations on a RowStore, compared with maps.
#include <atomic>
#include <optional>
#include <thread>

#include "tests/unit/server/store/run_test_util.h"

namespace paramo {
namespace {

constexpr TableId kModelTables = 2;
constexpr ShardId kModelShards = 2;
constexpr Key kModelKeys = 400;

using ModelRows = std::map<Key, std::string>;

struct ModelCase {
  int merge_threads;
  uint64_t index_bytes_max;
};

class RowStoreModel : public testing::TestWithParam<ModelCase> {
 protected:
  ~RowStoreModel() override { StopMerging(); }

  void Step() {
    const uint64_t choice = random_.Below(100);
    if (choice < 65) return IngestSomeRows();
    if (choice < 77) return AdvanceSweep();
    if (choice < 90) return MergeOnce();
    if (choice < 95) return StageRows();
    if (choice < 96) return DropTable();
    if (choice < 97) return DropShard();
    if (choice < 99) return Reopen();
    staged_.clear();
    staged_rows_.clear();
  }

  void Reopen() {
    StopMerging();
    staged_.clear();
    staged_rows_.clear();
    sweep_.reset();
    if (store_ != nullptr) bytes_merged_ += store_->Stats().bytes_merged;
    store_.reset();
    store_ =
        MustOpen(dir_.path(), {.index_bytes_max = GetParam().index_bytes_max});
    ASSERT_NE(store_, nullptr);
    for (const TableShardId& id : AllIds()) {
      ModelRows loaded;
      ASSERT_EQ(store_->LoadTable(id.second, id.first,
                                  [&](absl::string_view record, uint64_t) {
                                    loaded.emplace(RecordKey(record), record);
                                    return absl::OkStatus();
                                  }),
                absl::OkStatus());
      ASSERT_TRUE(loaded == rows_[id]);
      store_->SetUse(id.second, id.first, UseOf(id));
    }
    stop_ = false;
    for (int i = 0; i < GetParam().merge_threads; ++i) {
      mergers_.emplace_back([this] {
        while (!stop_) {
          const absl::StatusOr<bool> merged = store_->MergeSome({});
          ASSERT_EQ(merged.status(), absl::OkStatus());
          if (!*merged) absl::SleepFor(absl::Microseconds(200));
        }
      });
    }
  }

  void Check() {
    for (const TableShardId& id : AllIds()) {
      SCOPED_TRACE(absl::StrCat("shard ", id.first, " table ", id.second));
      ASSERT_TRUE(ReadShard(*store_, id.second, id.first) == rows_[id]);
      ASSERT_EQ(store_->LoadState(id.first).value().value_or(""),
                states_[id.first]);
      ASSERT_GE(store_->Runs(id.second, id.first)->newest_lsn, newest_[id]);
      CheckLookups(id);
      CheckCursor(id, AnyKey() + random_.Below(2));
    }
  }

  uint64_t bytes_merged() const {
    return bytes_merged_ + store_->Stats().bytes_merged;
  }

 private:
  // Writes all rows of a table shard again, over several batches.
  struct Sweep {
    TableShardId id;
    uint64_t replaces_up_to = 0;
    Key next = 0;
  };

  static std::vector<TableShardId> AllIds() {
    std::vector<TableShardId> ids;
    for (ShardId shard = 0; shard < kModelShards; ++shard) {
      for (TableId table = 1; table <= kModelTables; ++table) {
        ids.emplace_back(shard, table);
      }
    }
    return ids;
  }
  TableShardId AnyId() {
    return AllIds()[random_.Below(uint64_t{kModelShards} * kModelTables)];
  }
  // Includes the lowest and the highest key.
  Key AnyKey() {
    const Key index = random_.Below(kModelKeys);
    return index < 2 ? Key{0} - index : Mix64(index);
  }

  TableUse UseOf(TableShardId id) {
    TableUse use = {.resident = id == TableShardId(0, 1)};
    for (const auto& [key, record] : rows_[id]) use.live_bytes += record.size();
    return use;
  }

  void ChangeRows(TableId table, ModelRows& rows, ShardFlush& flush) {
    const uint64_t deletions_in_4 = random_.Below(4);
    for (uint64_t n = uint64_t{1} << random_.Below(9); n > 0; --n) {
      const Key key = AnyKey();
      if (random_.Below(4) < deletions_in_4) {
        flush.AddRow(table, TombstoneOf(key, ++lsn_));
        rows.erase(key);
      } else {
        rows[key] = MakeRecord(key, ++lsn_, size_t{32} << random_.Below(6));
        flush.AddRow(table, rows[key]);
      }
    }
  }

  void IngestSomeRows() {
    FlushBatch batch(1 + random_.Below(4));
    for (ShardFlush& flush : batch) {
      const TableShardId id = AnyId();
      flush.shard = id.first;
      ChangeRows(id.second, rows_[id], flush);
      newest_[id] = lsn_;
      flush.tables.push_back({.table = id.second, .use = UseOf(id)});
      if (random_.Below(2) == 0) {
        states_[id.first] = flush.state = absl::StrCat("state ", lsn_);
      }
    }
    ASSERT_EQ(store_->Ingest(batch), absl::OkStatus());
  }

  void AdvanceSweep() {
    if (!sweep_) {
      const TableShardId id = AnyId();
      sweep_ = {id, store_->Runs(id.second, id.first)->newest_sequence()};
    }
    const TableShardId id = sweep_->id;
    ShardFlush flush;
    flush.shard = id.first;
    auto row = rows_[id].lower_bound(sweep_->next);
    for (uint64_t n = random_.Below(kModelKeys);
         n > 0 && row != rows_[id].end(); --n, ++row) {
      flush.AddRow(id.second, row->second);
    }
    if (row == rows_[id].end()) {
      // The last batch also carries new rows and deletions.
      ChangeRows(id.second, rows_[id], flush);
      flush.tables.push_back({id.second, UseOf(id), sweep_->replaces_up_to});
      sweep_.reset();
    } else {
      sweep_->next = row->first;
    }
    ASSERT_EQ(store_->Ingest({flush}), absl::OkStatus());
  }

  void MergeOnce() {
    ASSERT_EQ(store_->MergeSome({}).status(), absl::OkStatus());
  }

  void StageRows() {
    ShardFlush flush;
    flush.shard = 1;
    const TableId table = AnyId().second;
    ChangeRows(table, staged_rows_[table], flush);
    ASSERT_EQ(store_->Stage(flush, staged_), absl::OkStatus());
    if (random_.Below(2) == 0) return;
    states_[1] = absl::StrCat("copied ", lsn_);
    ASSERT_EQ(store_->ReplaceShard(1, std::exchange(staged_, {}), states_[1]),
              absl::OkStatus());
    Forget([](TableShardId id) { return id.first == 1; });
    for (auto& [copied, rows] : std::exchange(staged_rows_, {})) {
      rows_[{1, copied}] = std::move(rows);
    }
  }

  void DropTable() {
    const TableId table = AnyId().second;
    ASSERT_EQ(store_->DropTable(table), absl::OkStatus());
    Forget([&](TableShardId id) { return id.second == table; });
  }

  void DropShard() {
    const ShardId shard = AnyId().first;
    ASSERT_EQ(store_->DropShard(shard), absl::OkStatus());
    states_.erase(shard);
    Forget([&](TableShardId id) { return id.first == shard; });
  }

  void Forget(absl::FunctionRef<bool(TableShardId)> matches) {
    if (sweep_ && matches(sweep_->id)) sweep_.reset();
    for (const TableShardId& id : AllIds()) {
      if (!matches(id)) continue;
      rows_.erase(id);
      newest_.erase(id);
    }
  }

  void CheckLookups(TableShardId id) {
    std::vector<Key> keys(20);
    for (Key& key : keys) key = AnyKey();
    const std::vector<std::string> records =
        LookUpRows(*store_, *store_->Runs(id.second, id.first), keys).value();
    ASSERT_EQ(store_->pages().fetcher().slow_reads(), 0u);
    for (size_t i = 0; i < keys.size(); ++i) {
      const auto row = rows_[id].find(keys[i]);
      ASSERT_EQ(records[i], row == rows_[id].end() ? "" : row->second);
    }
  }

  void CheckCursor(TableShardId id, Key from) {
    RunCursor cursor(store_->pages(), store_->Runs(id.second, id.first)->runs,
                     from);
    auto row = rows_[id].lower_bound(from);
    for (absl::string_view record; !(record = cursor.Next().value()).empty();) {
      if (IsTombstone(record)) continue;
      ASSERT_TRUE(row != rows_[id].end() && record == row->second) << from;
      ++row;
    }
    ASSERT_TRUE(row == rows_[id].end()) << from;
  }

  void StopMerging() {
    stop_ = true;
    for (std::thread& thread : std::exchange(mergers_, {})) thread.join();
  }

  TempDir dir_;
  BitGen random_{StoreTestSeed() * 10 + GetParam().merge_threads};
  std::unique_ptr<RowStore> store_;
  RowStore::Staged staged_;  // for shard 1
  std::atomic<bool> stop_{false};
  std::vector<std::thread> mergers_;
  uint64_t bytes_merged_ = 0;  // before the last reopening

  Lsn lsn_ = 0;
  std::map<TableShardId, ModelRows> rows_;
  std::map<TableShardId, Lsn> newest_;
  std::map<ShardId, std::string> states_;
  std::map<TableId, ModelRows> staged_rows_;
  std::optional<Sweep> sweep_;
};

INSTANTIATE_TEST_SUITE_P(MergeThreads, RowStoreModel,
                         testing::Values(ModelCase{0, 1 << 20},
                                         ModelCase{1, 2000},
                                         ModelCase{2, 1 << 20}),
                         [](const auto& test) {
                           return absl::StrCat(test.param.merge_threads);
                         });

TEST_P(RowStoreModel, AgreesWithMaps) {
  SCOPED_TRACE(absl::StrCat("seed ", StoreTestSeed()));
  ASSERT_NO_FATAL_FAILURE(Reopen());
  for (int step = 0; step < 150; ++step) {
    SCOPED_TRACE(absl::StrCat("step ", step));
    ASSERT_NO_FATAL_FAILURE(Step());
    ASSERT_NO_FATAL_FAILURE(Check());
  }
  ASSERT_NO_FATAL_FAILURE(Reopen());
  Check();
  EXPECT_GT(bytes_merged(), 0U);
}

}  // namespace
}  // namespace paramo
