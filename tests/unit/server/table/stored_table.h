// A TableShard on a real RowStore, driven as a shard and write-behind drive it,
// in steps that a test can interleave.
#pragma once

#include <algorithm>
#include <filesystem>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "common/store/runs/record.h"
#include "server/store/row_fetch.h"
#include "server/table/table_load.h"
#include "tests/unit/server/store/store_test_util.h"
#include "tests/unit/server/table/table_test_util.h"

namespace paramo {

// A record of the log.
struct TableChange {
  TestPush push;
  PushStamp stamp = {};

  // As ShardTables::Update does.
  ApplyResult ApplyTo(TableShard& table, Lsn newest_stored = 0) const {
    PushStamp used = stamp;
    used.replaying = stamp.lsn <= newest_stored;
    return table.Apply(push.keys, push.grads().data(), used);
  }
};

inline void CheckOk(const absl::Status& status) {
  EXPECT_TRUE(status.ok()) << status;
}

class StoredTable {
 public:
  using Part = TableShard::Part;

  // The part of a shard's stored state that replay depends on.
  struct State {
    Lsn lsn = 0;
    Lsn newest_deletion = 0;
  };

  // A small `index_bytes_max` makes the filters report most keys as stored.
  StoredTable(TableConfig config, uint64_t index_bytes_max)
      : config_(std::move(config)), index_bytes_max_(index_bytes_max) {
    overhead_.Set({.overhead = memory_.capacity()});
    // Syncing a disk would take most of the time of these tests.
    std::error_code error;
    const auto space = std::filesystem::space("/dev/shm", error);
    dir_ = !error && space.available > (uint64_t{1} << 30) ? "/dev/shm/"
                                                           : testing::TempDir();
    dir_ += "paramo_table_XXXXXX";
    PARAMO_CHECK(mkdtemp(dir_.data()) != nullptr);
    Restart();
  }
  ~StoredTable() {
    table_.reset();
    store_.reset();
    std::filesystem::remove_all(dir_);
  }

  TableShard& table() { return *table_; }
  RowStore& store() { return *store_; }
  Lsn applied() const { return applied_; }
  bool limited() const { return limited_; }
  int replacing_sweeps() const { return replacing_sweeps_; }

  // Loses all memory, and loads the table as a server does at startup.
  void Restart() {
    table_.reset();
    store_.reset();
    batch_.clear();
    stored_.reset();
    fetch_.reset();
    fetched_.reset();
    sweeping_ = false;
    store_ = MustOpen(dir_, {.index_bytes_max = index_bytes_max_});
    const std::optional<State> state = LoadState();
    if (!state) CheckOk(store_->DropTable(config_.id));
    table_.emplace(config_, ShardId{0});
    table_->SetStore(store_.get());
    table_->UpdateBudget(/*shard_count=*/1, memory());
    table_->ExpectRecords(table_->stored_runs().get());
    CheckOk(
        LoadRecords(*table_, 1, memory(), [&](RowStore::VisitLoaded restore) {
          return store_->LoadTable(config_.id, 0, restore);
        }));
    store_->SetUse(config_.id, 0, table_->use());
    applied_ = state.value_or(State()).lsn;
    newest_deletion_ = state.value_or(State()).newest_deletion;
    newest_stored_ = std::max(table_->newest_lsn(), newest_deletion_);
  }

  std::optional<State> LoadState() const {
    const std::optional<std::string> bytes = store_->LoadState(0).value();
    if (!bytes) return std::nullopt;
    State state;
    std::memcpy(&state, bytes->data(), sizeof(state));
    return state;
  }

  // A limited table has memory for about ten rows.
  void SetLimited(bool limited) {
    limited_ = limited;
    table_->UpdateBudget(/*shard_count=*/1, memory());
  }

  ApplyResult Apply(const TableChange& change) {
    const RowPins pins = Hold(change.push.keys);
    const ApplyResult result = change.ApplyTo(*table_, newest_stored_);
    applied_ = change.stamp.lsn;
    newest_deletion_ = std::max(newest_deletion_, table_->newest_deletion());
    return result;
  }

  // Pins the keys, and completes as many fetches as that takes.
  RowPins Hold(std::span<const Key> keys) {
    std::vector<Key> missing, cold;
    RowPins pins = table_->Pin(keys, missing, cold);
    if (cold.empty()) return pins;
    while (fetch_) AdvanceFetch();
    BeginFetch(std::exchange(cold, {}));
    while (fetch_) AdvanceFetch();
    pins.Add(table_->Pin(keys, missing, cold));
    EXPECT_TRUE(cold.empty());
    return pins;
  }

  bool fetching() const { return fetch_.has_value(); }
  void BeginFetch(std::vector<Key> keys) {
    table_->BeginFetch(keys);
    fetch_ = std::move(keys);
  }

  // The first call reads the store, and the second delivers the result.
  void AdvanceFetch() {
    if (!fetched_) {
      fetched_ = FetchRows(*store_, 0, {{config_.id, *fetch_}});
      EXPECT_TRUE(fetched_->failed.empty());
      return;
    }
    for (const RowRecord& row : fetched_->rows.rows) {
      CheckOk(table_->FetchBack(fetched_->rows.Record(row)));
      std::erase(*fetch_, row.key);
    }
    for (const Key key : *fetch_) table_->NoteNotStored(key);
    table_->EndFetch();
    fetch_.reset();
    fetched_.reset();
  }

  // A batch takes several flushes of one kind, is ingested, and then settles
  // flush by flush. A call that does not fit that order does nothing.
  void CollectSweep(size_t rows_max) {
    if (!MayCollect(/*leaving=*/false)) return;
    if (!std::exchange(sweeping_, true)) {
      table_->BeginSweep();
      sweep_lsn_ = applied_;
    }
    ShardFlush& flush = batch_.emplace_back();
    table_->CollectDirty(rows_max, [&](absl::string_view record) {
      flush.AddRow(config_.id, record);
    });
    flush.tables.push_back({.table = config_.id, .use = table_->use()});
    if (!table_->SweepDone()) return;
    sweeping_ = false;
    flush.tables.back().replaces_up_to = table_->sweep_replaces_up_to();
    const State state = {sweep_lsn_, newest_deletion_};
    flush.state.assign(reinterpret_cast<const char*>(&state), sizeof(state));
  }

  void CollectLeaving(size_t rows_max, Part part) {
    if (!MayCollect(/*leaving=*/true)) return;
    ShardFlush& flush = batch_.emplace_back();
    table_->CollectLeaving(
        rows_max,
        [&](absl::string_view record) { flush.AddRow(config_.id, record); },
        part);
    flush.tables.push_back({.table = config_.id, .use = table_->use()});
  }

  // Returns whether the store has changed.
  bool Ingest(bool succeeds = true) {
    if (batch_.empty() || stored_) return false;
    stored_ = succeeds;
    if (!succeeds) return false;
    CheckOk(store_->Ingest(batch_, RowStore::Pace::kHurried));
    replacing_sweeps_ += batch_.back().tables[0].replaces_up_to > 0 ? 1 : 0;
    return true;
  }

  // Returns whether the batch has more flushes to settle.
  bool SettleOne() {
    if (!stored_) return false;
    if (!*stored_) sweeping_ = false;
    const size_t rows = batch_.front().rows.size();
    if (rows > 0) table_->FlushSettled(*stored_, rows);
    batch_.erase(batch_.begin());
    if (batch_.empty()) stored_.reset();
    return !batch_.empty();
  }

  void StoreBatch() {
    Ingest();
    while (SettleOne()) {
    }
  }

  // The first sweep may have begun earlier, and then misses later changes.
  void StoreAll() {
    StoreBatch();
    do {
      CollectSweep(SIZE_MAX);
      StoreBatch();
    } while (table_->dirty_rows() > 0);
  }

  // Leaves only pinned records in memory.
  void EvictAll() {
    SetLimited(true);
    StoreAll();
    for (const Part part : TableShard::kParts) {
      for (int uses = 0; uses < 4; ++uses) table_->Evict(0, SIZE_MAX, part);
    }
  }

 private:
  RowMemory* memory() { return limited_ ? &memory_ : nullptr; }

  bool MayCollect(bool leaving) {
    if (batch_.empty()) leaving_ = leaving;
    return batch_.empty() ||
           (!stored_ && leaving_ == leaving && batch_.back().state.empty());
  }

  const TableConfig config_;
  const uint64_t index_bytes_max_;
  std::string dir_;
  RowMemory memory_{8000};  // of which records get an eighth
  RowMemory::Account overhead_{memory_};
  bool limited_ = true;
  std::unique_ptr<RowStore> store_;
  std::optional<TableShard> table_;

  Lsn applied_ = 0;
  Lsn newest_stored_ = 0;
  Lsn newest_deletion_ = 0;

  std::optional<std::vector<Key>> fetch_;
  std::optional<FetchedRows> fetched_;

  FlushBatch batch_;
  bool leaving_ = false;        // the kind of batch_
  std::optional<bool> stored_;  // the result of its ingest
  bool sweeping_ = false;
  Lsn sweep_lsn_ = 0;
  int replacing_sweeps_ = 0;
};

}  // namespace paramo
