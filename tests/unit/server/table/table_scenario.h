// A seeded sequence of changes to a StoredTable, mixed with flushes, merges,
// evictions and fetches. A twin that never evicts gets the same changes.
#pragma once

#include <bit>
#include <cmath>
#include <map>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "tests/unit/server/table/stored_table.h"

namespace paramo {

class TableScenario {
 public:
  // The table's policy must allow gradients that are not finite.
  TableScenario(const TableConfig& config, uint64_t seed, size_t keys)
      : random_(seed),
        stored_(config, /*index_bytes_max=*/seed % 4 == 0 ? 1 << 20 : 64),
        twin_(config, 0),
        keys_{0, ~Key{0}} {
    while (keys_.size() < keys) keys_.push_back(random_.Next());
  }

  StoredTable& stored() { return stored_; }
  const TableShard& twin() const { return twin_; }
  const std::vector<Key>& keys() const { return keys_; }
  const std::vector<TableChange>& log() const { return log_; }
  Lsn lsn() const { return log_.size(); }
  bool replaying() const { return stored_.applied() < lsn(); }

  // The twin's rows and pending keys.
  std::map<Key, std::string> Records() const {
    std::map<Key, std::string> records;
    for (const Key key : keys_) {
      const absl::string_view record = twin_.FindRecord(key).value_or("");
      if (!record.empty()) records.emplace(key, record);
    }
    return records;
  }

  // Distinct and ascending. Some keys are much more frequent than others.
  std::vector<Key> RandomKeys() {
    std::set<Key> keys;
    for (size_t n = 1 + random_.Below(6); n > 0; --n) {
      keys.insert(keys_[random_.Below(1 + random_.Below(keys_.size()))]);
    }
    return {keys.begin(), keys.end()};
  }

  // Gives the change the next lsn and applies it to both tables.
  void Append(TableChange change) {
    change.stamp.lsn = lsn() + 1;
    change.stamp.last_use = static_cast<uint32_t>(change.stamp.lsn);
    const ApplyResult result = stored_.Apply(change);
    const ApplyResult expected = change.ApplyTo(twin_);
    EXPECT_EQ(result.rows_updated, expected.rows_updated);
    EXPECT_EQ(result.rows_created, expected.rows_created);
    EXPECT_EQ(result.rows_skipped, expected.rows_skipped);
    EXPECT_EQ(result.rows_deleted, expected.rows_deleted);
    log_.push_back(std::move(change));
  }

  // Does one random thing. Returns whether it changed the store.
  bool Step() {
    TableShard& table = stored_.table();
    const auto part = TableShard::kParts[random_.Below(2)];
    const uint64_t choice = random_.Below(100);
    if (choice < 34) {
      ApplyNext();
    } else if (choice < 54) {
      stored_.CollectSweep(1 + random_.Below(keys_.size() / 3));
    } else if (choice < 58) {
      if (stored_.limited()) stored_.CollectLeaving(random_.Below(12), part);
    } else if (choice < 66) {
      return stored_.Ingest(/*succeeds=*/random_.Below(8) != 0);
    } else if (choice < 76) {
      while (stored_.SettleOne() && random_.Below(4) != 0) {
      }
    } else if (choice < 86) {
      if (stored_.limited()) table.Evict(0, random_.Below(keys_.size()), part);
    } else if (choice < 91) {
      table.Shrink(0, random_.Below(keys_.size()), part);
    } else if (choice < 97) {
      Prefetch();
    } else if (choice < 99) {
      return stored_.store().MergeSome({}).value();
    } else {
      ToggleLimit();
    }
    return false;
  }

  // After a restart, the next record of the log; otherwise a new change.
  void ApplyNext() {
    if (!replaying()) return Append(RandomChange());
    for (int i = 0; i < 3 && replaying(); ++i) {
      stored_.Apply(log_[stored_.applied()]);
    }
  }

 private:
  TableChange RandomChange() {
    using wire::Form;
    constexpr uint32_t kState = Form::kSlots | Form::kCounters;
    TableChange change = {.push = {.keys = RandomKeys(), .rows = {}}};
    const uint64_t kind = random_.Below(16);
    change.stamp.initial = kind == 0;
    if (kind == 1 || kind == 2) change.stamp.form = Form(Form::kDelete);
    if (kind == 3) change.stamp.form = Form(Form::kAssign);
    if (kind == 4) change.stamp.form = Form(Form::kAssign | kState);
    if (kind == 5) change.stamp.form = Form(Form::kAssign | Form::kCounters);
    if (kind == 6) change.stamp.form = Form(Form::kTags);
    const TableConfig& config = twin_.config();
    const size_t slots =
        change.stamp.form.has(Form::kSlots) ? config.SlotFloats() : 0;
    for (size_t i = 0; i < change.push.keys.size(); ++i) {
      std::vector<float>& row = change.push.rows.emplace_back(config.dim);
      for (float& x : row) x = static_cast<float>(random_.Uniform() - 0.5);
      if (kind == 6) row[0] += 1;
      if (kind > 6 && random_.Below(10) == 0) row[0] = NAN;
      row.resize(config.dim + slots, 0.25F);
      // Step, count and last use. Low counts make pending keys.
      for (const uint64_t bound : {9, 5, 2}) {
        if (!change.stamp.form.has(Form::kCounters)) break;
        row.push_back(
            std::bit_cast<float>(static_cast<uint32_t>(random_.Below(bound))));
      }
    }
    return change;
  }

  // A request that waits for its rows while other work goes on.
  void Prefetch() {
    if (stored_.fetching()) return stored_.AdvanceFetch();
    std::vector<Key> missing, cold;
    pins_ = stored_.table().Pin(RandomKeys(), missing, cold);
    if (!cold.empty()) stored_.BeginFetch(std::move(cold));
  }

  // Only a table with all records in memory replaces its runs.
  void ToggleLimit() {
    stored_.SetLimited(!stored_.limited());
    if (!stored_.limited()) stored_.Hold(keys_);
  }

  BitGen random_;
  StoredTable stored_;
  TableShard twin_;
  std::vector<Key> keys_;
  std::vector<TableChange> log_;
  RowPins pins_;
};

}  // namespace paramo
