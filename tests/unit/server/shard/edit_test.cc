// Assign, delete, row limits and scaled learning rates on one shard.
#include <gmock/gmock.h>

#include <algorithm>
#include <array>
#include <bit>
#include <cmath>
#include <optional>

#include "common/base/random.h"
#include "common/base/row_tag.h"
#include "server/table/admission.h"
#include "tests/unit/server/shard/shard_harness.h"
#include "tests/unit/server/store/store_test_util.h"

namespace paramo {
namespace {

using ::testing::Each;
using ::testing::HasSubstr;
using wire::Form;
using wire::Reason;

constexpr uint32_t kHour = 3600;

uint32_t Now() { return ReadHostDate().unix_seconds(); }

// The value block of one gradient with a learning-rate scale.
std::vector<float> Scaled(double scale, float grad) {
  const auto halves = std::bit_cast<std::array<float, 2>>(scale);
  return {halves[0], halves[1], grad, grad, grad};
}

class EditHarness : public ShardHarness {
 public:
  // Rows expire after an hour. `budget_rows` 0: no budget.
  explicit EditHarness(uint32_t admit_after = 0, uint64_t budget_rows = 0,
                       RowStore* store = nullptr)
      : ShardHarness(SyncKind::kBsp, store) {
    SetTable([&](v1::TableSpec& spec) {
      spec.set_admit_after(admit_after);
      spec.set_expire_after_seconds(kHour);
      spec.set_memory_budget(budget_rows * RowLayout(kDim, 0).stride() *
                             kShardCount);
    });
    Apply();
  }

  const TableShard& table() { return *shard().table(kTable); }
  auto Send(uint32_t form, Key key, const std::vector<float>& values = {}) {
    wire::SectionHeader header = Header();
    header.codec = form;
    return Push(header, {key}, values, /*piece=*/7);
  }
  // The session's first push, which ends its first step.
  wire::SectionHeader First(SessionId session, uint32_t form) {
    wire::SectionHeader header = Header();
    header.session = session;
    header.session_epoch = 1;
    header.seq = 1;
    header.flags = wire::kFlagEndOfClock;
    header.codec = form;
    return header;
  }
  void SetRowsPerShard(uint64_t rows) {
    SetTable(
        [&](v1::TableSpec& spec) { spec.set_max_rows(rows * kShardCount); });
    Apply();
  }
  auto Train(const std::vector<Key>& keys) {
    return Push(Header(), keys, std::vector<float>(keys.size() * 3, 1));
  }
  void Tick(int ticks) {
    for (; ticks > 0; --ticks) ExpireRows(Now(), /*agreed=*/false);
  }
  void ExpireRows(uint32_t now, bool agreed = true) {
    const Date date = {absl::FromUnixSeconds(now), agreed};
    shard().Post([this, date] { shard().ExpireRows(date); });
  }
};

// Changes a few keys at random while flushes stall or fail and the shard is
// killed.
class ModelRun {
 public:
  explicit ModelRun(uint64_t seed)
      : gen_(seed),
        admit_after_(seed % 2 == 0 ? 1 : 3),
        h_(admit_after_, seed / 2 % 2 * 3) {
    h_.Flush();  // stores the first options
  }

  void Step() {
    const uint64_t choice = gen_.Below(40);
    if (choice == 0) {
      admit_after_ = static_cast<uint32_t>(1 + gen_.Below(5));
      h_.SetTable([&](v1::TableSpec& to) { to.set_admit_after(admit_after_); });
      h_.Apply();
    } else if (choice < 24) {
      Change(keys_[gen_.Below(keys_.size())]);
    } else if (choice < 39) {
      AdvanceFlush();
    } else {
      const uint64_t before = h_.table().Checksum();
      const std::optional<uint64_t> rolling = h_.shard().Checksum();
      if (flush_ && gen_.Below(2) == 0) h_.Store(*flush_);
      flush_.reset();
      h_.Kill();
      EXPECT_EQ(h_.table().Checksum(), before);
      EXPECT_EQ(h_.shard().Checksum(), rolling);
      Compare();
    }
  }

  void Finish() {
    if (flush_) AdvanceFlush();
    h_.Restart();
    Compare();
    EXPECT_EQ(h_.stored_rows().size(), model_.size());
  }

 private:
  struct Row {
    float value = 0;
    uint32_t count = 0;
    bool admitted = false;
  };

  void Change(Key key) {
    const auto x = static_cast<float>(gen_.Below(100));
    const uint64_t choice = gen_.Below(8);
    Row& row = model_[key];
    if (choice < 4) {
      h_.Send(0, key, {x, x, x});
      row.admitted |= ++row.count >= admit_after_;
      if (row.admitted) row.value -= x;
    } else if (choice == 4) {
      h_.Send(Form::kAssign, key, {x, x, x});
      row = {x, std::max(row.admitted ? row.count + 1 : 1, admit_after_), true};
    } else if (choice == 5) {
      const auto count = static_cast<uint32_t>(1 + gen_.Below(4));
      h_.Send(Form::kAssign | Form::kCounters, key,
              {x, x, x, 0, std::bit_cast<float>(count), 0});
      row = {count >= admit_after_ ? x : 0, count, count >= admit_after_};
    } else {
      h_.Send(Form::kDelete, key);
      model_.erase(key);
    }
  }

  void AdvanceFlush() {
    const auto keep = [this](ShardFlush flush) { flush_ = std::move(flush); };
    if (flush_) {
      const bool stored = gen_.Below(8) != 0;
      if (stored) h_.Store(*flush_);
      h_.shard().Flushed(
          *flush_, stored ? absl::OkStatus() : absl::UnavailableError("disk"));
      flush_.reset();
    } else if (gen_.Below(4) == 0) {
      h_.shard().CollectLeaving(2, keep);
    } else {
      h_.shard().Collect(2, keep);
    }
  }

  void Compare() {
    EXPECT_EQ(h_.table().rows() + h_.table().pending_keys(), model_.size());
    for (const auto& [key, row] : model_) {
      EXPECT_THAT(h_.Row(key), Each(row.value));
      const auto record = h_.table().FindRecord(key);
      if (!record) continue;  // evicted again
      EXPECT_EQ(IsPendingRecord(*record), !row.admitted);
      EXPECT_EQ(CopyHeader(*record).count, row.count);
    }
  }

  BitGen gen_;
  uint32_t admit_after_;
  EditHarness h_;
  const std::vector<Key> keys_ = KeysOf(2, 10);
  std::map<Key, Row> model_;
  std::optional<ShardFlush> flush_;  // collected and not yet settled
};

TEST(EditTest, MatchesAModelThroughKillsAndFailedFlushes) {
  for (uint64_t seed = 1; seed <= 200 && !HasFailure(); ++seed) {
    SCOPED_TRACE(testing::Message() << "seed " << seed);
    ModelRun run(seed);
    for (int step = 0; step < 500 && !HasFailure(); ++step) run.Step();
    run.Finish();
  }
}

TEST(EditTest, ARetriedDeleteLeavesALaterRowAlone) {
  EditHarness h;
  const Key key = KeysOf(2, 1)[0];
  h.Push(h.First(100, Form::kDelete), {key}, {});
  h.Send(Form::kAssign, key, {5, 5, 5});
  h.Kill();
  EXPECT_EQ(h.Push(h.First(100, Form::kDelete), {key}, {})->outcome(),
            wire::Outcome::kApplied);
  EXPECT_THAT(h.Row(key), Each(5));
}

TEST(EditTest, RefusesMalformedForms) {
  EditHarness h;
  const Key key = KeysOf(2, 1)[0];
  EXPECT_EQ(h.Send(Form::kAssign | Form::kDelete, key)->reason(),
            Reason::kCodec);
  EXPECT_EQ(h.Send(Form::kSlots, key, {1, 1, 1})->reason(), Reason::kCodec);
  EXPECT_EQ(h.Send(Form::kAssign | 1, key, {1, 1, 1})->reason(),
            Reason::kCodec);
  EXPECT_EQ(h.Send(Form::kDelete, key, {1})->reason(), Reason::kDimensions);
  EXPECT_EQ(h.Send(Form::kAssign, key, {1, NAN, 1})->reason(),
            Reason::kNonFinite);
  EXPECT_THAT(h.Send(Form::kLrScale, key, Scaled(-1, 1))->reply.message,
              HasSubstr("lr_scale"));
  EXPECT_EQ(
      h.Push(h.First(99, Form::kAssign), {key, key}, std::vector<float>(6))
          ->reason(),
      Reason::kKeys);
  h.Join(0, 100);
  wire::SectionHeader ends_step = h.First(100, Form::kAssign);
  ends_step.flags = wire::kFlagEndOfClock;
  EXPECT_THAT(h.Push(ends_step, {key}, {1, 1, 1})->reply.message,
              HasSubstr("part of a round"));
  EXPECT_EQ(h.table().rows(), 0U);
}

RowHeader StoredHeader(EditHarness& h, Key key) {
  return CopyHeader(h.table().FindRecord(key).value());
}

TEST(TagTest, NeitherCreatesNorRefreshesARow) {
  EditHarness h(/*admit_after=*/2);
  const auto keys = KeysOf(2, 3);  // a row, a pending key and an unknown key
  h.Send(Form::kAssign | Form::kCounters, keys[0],
         {1, 1, 1, 0, std::bit_cast<float>(5), std::bit_cast<float>(1000)});
  h.Send(0, keys[1], {1, 1, 1});
  for (const Key key : keys) h.Send(Form::kTags, key, {7});
  EXPECT_EQ(h.table().rows(), 1U);
  EXPECT_THAT(h.Row(keys[0]), Each(1));
  const RowHeader row = StoredHeader(h, keys[0]);
  EXPECT_EQ(DecodeRowTag(row.tag), 7);
  EXPECT_EQ(row.count, 5U);
  EXPECT_EQ(row.last_use, 1000U);
  EXPECT_EQ(StoredHeader(h, keys[1]).count, 1U);
  EXPECT_FALSE(h.table().FindRecord(keys[2]).has_value());
}

TEST(TagTest, LastsUntilItsRowIsDeletedOrReplaced) {
  EditHarness h;
  const Key key = KeysOf(2, 1)[0];
  h.Send(0, key, {1, 1, 1});
  h.Send(Form::kTags, key, {7});
  h.Send(0, key, {1, 1, 1});
  h.Send(Form::kAssign, key, {1, 1, 1});
  EXPECT_EQ(DecodeRowTag(StoredHeader(h, key).tag), 7);
  h.Send(Form::kDelete, key);
  h.Send(0, key, {1, 1, 1});
  EXPECT_EQ(StoredHeader(h, key).tag, 0U);
  h.Send(Form::kTags, key, {7});
  h.Send(Form::kAssign | Form::kCounters, key,
         {1, 1, 1, 0, std::bit_cast<float>(5), 0});
  EXPECT_EQ(StoredHeader(h, key).tag, 0U);
}

TEST(TagTest, RefusesBadTags) {
  EditHarness h;
  const Key key = KeysOf(2, 1)[0];
  EXPECT_EQ(h.Send(Form::kTags, key, {-1})->reason(), Reason::kNonFinite);
  EXPECT_EQ(h.Send(Form::kTags, key, {NAN})->reason(), Reason::kNonFinite);
  EXPECT_EQ(h.Send(Form::kTags, key, {1, 1, 1})->reason(), Reason::kDimensions);
  EXPECT_EQ(h.Send(Form::kTags | Form::kAssign, key, {1})->reason(),
            Reason::kCodec);
}

TEST(ExpiryTest, DeletesResidentEvictedAndPendingKeysButNotEarly) {
  const TempDir dir;
  const auto store = *RowStore::Open(dir.path(), {});
  EditHarness h(/*admit_after=*/2, /*budget_rows=*/3, store.get());
  const uint32_t start = Now();
  h.Push(h.Header(), KeysOf(2, 10), std::vector<float>(30, 1));
  h.Push(h.Header(), KeysOf(2, 8), std::vector<float>(24, 1));
  h.Flush();
  ASSERT_LT(h.table().resident_rows(), 8U);
  for (int tick = 0; tick < 3; ++tick) h.ExpireRows(start + kHour);
  EXPECT_EQ(h.table().rows() + h.table().pending_keys(), 10U);
  for (int tick = 0; tick < 3; ++tick) h.ExpireRows(start + 2 * kHour);
  h.Kill();
  EXPECT_EQ(h.table().rows() + h.table().pending_keys(), 0U);
  EXPECT_EQ(h.table().Checksum(), 0U);
}

TEST(ExpiryTest, OneFetchBringsAllColdCandidatesWhateverTheBudget) {
  const TempDir dir;
  const auto store = *RowStore::Open(dir.path(), {});
  EditHarness h(/*admit_after=*/2, /*budget_rows=*/3, store.get());
  const std::vector<Key> keys = KeysOf(2, 200);
  h.Push(h.Header(), keys, std::vector<float>(600, 1));
  h.Push(h.Header(), KeysOf(2, 100), std::vector<float>(300, 1));
  h.FlushSome(1000);
  h.shard().mutable_table(kTable)->Evict(0, 100, TableShard::Part::kStubs);
  ASSERT_EQ(h.table().cold(TableShard::Part::kStubs), 100U);
  h.port().HoldFetches();
  const uint32_t later = Now() + 2 * kHour;
  h.ExpireRows(later);
  h.port().Hold();
  const auto in_use = h.Send(0, keys[0], {1, 1, 1});
  h.port().GoFetches();
  const int fetches = h.port().fetches();
  h.port().TellAllBut(1);
  h.ExpireRows(later);
  h.port().Go();
  EXPECT_EQ(h.port().fetches(), fetches);
  EXPECT_EQ(h.table().rows(), 1U);
  EXPECT_EQ(h.table().pending_keys(), 0U);
  EXPECT_THAT(h.Row(keys[0]), Each(-2));
}

TEST(ExpiryTest, SparesRowsOfUncommittedPushesAndOpenRounds) {
  EditHarness h;
  const std::vector<Key> keys = KeysOf(2, 3);
  h.Push(h.Header(), keys, std::vector<float>(9, 1));
  h.Join(0, 100);
  h.Join(1, 101);
  h.Push(h.First(100, 0), {keys[0]}, {1, 1, 1});
  h.port().Hold();
  const auto uncommitted = h.Send(0, keys[1], {1, 1, 1});
  h.ExpireRows(Now() + 2 * kHour);
  h.port().Go();
  EXPECT_THAT(h.Row(keys[0]), Each(-1));
  EXPECT_THAT(h.Row(keys[1]), Each(-2));
  EXPECT_THAT(h.Row(keys[2]), Each(0));
}

TEST(ExpiryTest, TurningItOffEndsARunningScan) {
  EditHarness h;
  h.Train(KeysOf(2, 10000));
  h.ExpireRows(Now() + 2 * kHour);
  const uint64_t rows = h.table().rows();
  ASSERT_GT(rows, 0U);
  h.SetTable([](v1::TableSpec& spec) { spec.set_expire_after_seconds(0); });
  h.Apply();
  for (int tick = 0; tick < 3; ++tick) h.ExpireRows(Now() + 2 * kHour);
  EXPECT_EQ(h.table().rows(), rows);
}

// The oracle lists the keys in order of their last push. Most of them have the
// same last_use.
TEST(RowLimitTest, KeepsExactlyTheMostRecentlyTrainedRows) {
  const std::vector<Key> keys = KeysOf(2, 200);
  for (uint64_t seed = 1; seed <= 8 && !HasFailure(); ++seed) {
    SCOPED_TRACE(testing::Message() << "seed " << seed);
    BitGen gen(seed);
    const TempDir dir;
    const auto store = *RowStore::Open(dir.path(), {});
    EditHarness h(0, /*budget_rows=*/seed % 2 * 5, store.get());
    std::vector<Key> order;
    for (int round = 0; round < 12; ++round) {
      const uint64_t limit = 1 + gen.Below(100);
      h.SetRowsPerShard(limit);
      for (int push = 0; push < 50; ++push) {
        const Key key = keys[gen.Below(keys.size())];
        h.Train({key});
        std::erase(order, key);
        order.push_back(key);
      }
      h.FlushSome(1000);
      h.Tick(20);
      const uint64_t checksum = h.table().Checksum();
      if (gen.Below(3) == 0) h.Kill();
      EXPECT_EQ(h.table().Checksum(), checksum);
      const uint64_t rows = h.table().rows();
      ASSERT_EQ(rows, order.size() > limit ? limit - limit / 16 : order.size());
      order.erase(order.begin(), order.end() - static_cast<ptrdiff_t>(rows));
      for (const Key key : order) EXPECT_LT(h.Row(key)[0], 0);
    }
  }
}

TEST(RowLimitTest, RowsThatAreReadDuringAPassAreStillTheOldest) {
  const std::vector<Key> keys = KeysOf(2, 200);
  const TempDir dir;
  const auto store = *RowStore::Open(dir.path(), {});
  EditHarness h(0, /*budget_rows=*/5, store.get());
  for (const Key key : keys) h.Train({key});
  h.FlushSome(1000);
  ASSERT_GT(h.table().cold(TableShard::Part::kRows), 150U);
  h.SetRowsPerShard(96);
  h.Tick(1);  // the pass over memory
  h.SetTable([](v1::TableSpec& spec) { spec.set_memory_budget(1 << 30); });
  h.Apply();
  for (size_t i = 0; i < 100; ++i) h.Row(keys[i]);
  h.Tick(20);
  ASSERT_EQ(h.table().rows(), 90U);  // 15/16 of the limit
  for (size_t i = 110; i < 200; ++i) EXPECT_LT(h.Row(keys[i])[0], 0) << i;
}

TEST(RowLimitTest, NewKeysWaitAnEighthAboveTheLimit) {
  constexpr uint64_t kLimit = 16000;
  constexpr int kBatch = 500;
  const std::vector<Key> keys = KeysOf(2, 4 * kLimit);
  for (const uint32_t admit_after : {1, 2}) {
    EditHarness h(admit_after);
    h.SetRowsPerShard(kLimit);
    for (auto next = keys.begin(); next != keys.end(); next += kBatch) {
      int ticks = 0;
      while (h.Train({next, next + kBatch})->reason() == Reason::kOverloaded) {
        ASSERT_LT(++ticks, 10);
        h.Tick(1);
      }
      ASSERT_LE(h.table().rows() + h.table().pending_keys(),
                kLimit + kLimit / 8 + kBatch);
    }
    for (size_t i = keys.size() - kLimit / 8 * 7; i < keys.size(); ++i) {
      ASSERT_NE(h.table().FindRecord(keys[i]).value_or(""), "");
    }
  }
}

// A pass takes ten ticks, and the first one drops nothing.
TEST(RowLimitTest, NewKeysDoNotWaitForAWholePass) {
  constexpr int kLimit = 320'000;
  constexpr int kBatch = 500;
  const std::vector<Key> keys = KeysOf(2, kLimit + kLimit / 2);
  EditHarness h;
  h.SetRowsPerShard(kLimit);
  for (auto next = keys.begin(); next != keys.end(); next += kBatch) {
    int ticks = 0;
    while (h.Train({next, next + kBatch})->reason() == Reason::kOverloaded) {
      ASSERT_LE(++ticks, 2);
      h.Tick(1);
    }
    ASSERT_LE(h.table().rows(), uint64_t{kLimit + kLimit / 8 + kBatch});
  }
}

TEST(RowLimitTest, ATableTakesNewKeysWhileItShrinks) {
  EditHarness h;
  const std::vector<Key> keys = KeysOf(2, 30000);
  h.Train({keys.begin() + 1, keys.end()});
  h.SetRowsPerShard(160);
  EXPECT_EQ(h.Train({keys[0]})->outcome(), wire::Outcome::kApplied);
  h.Tick(50);
  EXPECT_EQ(h.table().rows(), 150U);
  EXPECT_THAT(h.Row(keys[0]), Each(-1));
}

TEST(RowLimitTest, ARoundWithMoreKeysThanTheLimitCloses) {
  EditHarness h;
  h.SetRowsPerShard(16);
  const std::vector<Key> keys = KeysOf(2, 2000);
  h.Train(keys);
  h.Join(0, 100);
  h.Join(1, 101);
  h.Push(h.First(100, 0), keys, std::vector<float>(keys.size() * 3, 1));
  h.Tick(3);
  EXPECT_EQ(h.table().rows(), keys.size());
  h.Push(h.First(101, 0), {KeysOf(2, 2001).back()}, {1, 1, 1});
  h.Tick(3);
  EXPECT_EQ(h.table().rows(), 15U);
}

// A shard with `rows` rows, nearly all of them evicted. One batch of 200 rows
// of 44 B is taken to cost 200 x 6.352 us = 1.27 ms, and so takes 5.08 ms of
// the share of one CPU.
class PacedShard {
 public:
  PacedShard(CpuShare& share, size_t rows) {
    h_.Train(KeysOf(2, rows));
    h_.FlushSome(rows);
    h_.port().PaceDeletions(&share);
  }
  EditHarness* operator->() { return &h_; }

  // Returns the rows that are left after `time` and many further ticks. Expiry
  // runs only with a date.
  uint64_t RowsAfter(absl::Duration time, uint32_t date = 0) {
    h_.clock().Advance(time);
    for (int tick = 0; tick < 20; ++tick) h_.ExpireRows(date, date != 0);
    return h_.table().rows();
  }

 private:
  const TempDir dir_;
  const std::unique_ptr<RowStore> store_ = *RowStore::Open(dir_.path(), {});
  EditHarness h_{0, /*budget_rows=*/5, store_.get()};
};

TEST(DeletionPaceTest, ShardsTakeTurnsToExpireEvictedRows) {
  CpuShare share(1);
  PacedShard first(share, 200), second(share, 200);
  const uint32_t later = Now() + 2 * kHour;
  EXPECT_GE(first.RowsAfter({}, later), 195U);
  EXPECT_GE(second.RowsAfter({}, later), 195U);
  EXPECT_EQ(first.RowsAfter(absl::Milliseconds(6), later), 0U);
  EXPECT_GE(second.RowsAfter(absl::Milliseconds(6), later), 195U);
  EXPECT_EQ(second.RowsAfter(absl::Milliseconds(5), later), 0U);
}

TEST(DeletionPaceTest, ExpiryDoesNotWaitOnceTheTableHasGrownByABatch) {
  CpuShare share(1);
  PacedShard shard(share, 200);
  const uint32_t later = Now() + 2 * kHour;
  const std::vector<Key> keys = KeysOf(2, 200 + 4200);
  ASSERT_GE(shard.RowsAfter({}, later), 195U);
  shard->Train({keys.begin() + 200, keys.end() - 200});
  shard->FlushSome(keys.size());
  EXPECT_GE(shard.RowsAfter({}, later), 4000U);
  shard->Train({keys.end() - 200, keys.end()});
  EXPECT_LT(shard.RowsAfter({}, later), 1000U);
}

// Gives the shard a second table like the first, with evicted rows.
const TableShard& AddEvictedTable(PacedShard& shard, size_t rows) {
  constexpr TableId kOther = kTable + 1;
  v1::Table other;
  other.set_id(kOther);
  other.set_version(1);
  v1::TableSpec& spec = *other.mutable_spec();
  spec.set_name("other");
  spec.set_dim(kDim);
  spec.mutable_rule()->set_name("sgd");
  (*spec.mutable_rule()->mutable_params())["lr"] = 1;
  spec.set_expire_after_seconds(kHour);
  spec.set_memory_budget(shard->table().config().memory_budget);
  shard->view().tables[kOther] = *MakeTableConfig(other);
  shard->Apply();
  std::vector<Key> keys;
  for (Key key = 0; keys.size() < rows; ++key) {
    if (ShardOf(kOther, key, kShardCount) == 2) keys.push_back(key);
  }
  wire::SectionHeader header = shard->Header();
  header.table = kOther;
  shard->Push(header, keys, std::vector<float>(rows * kDim, 1));
  shard->FlushSome(rows);
  return *shard->shard().table(kOther);
}

std::string DescribeExpiryLag(PacedShard& shard) {
  std::string lags;
  for (const MetricSample& sample : shard->metrics().Collect()) {
    if (sample.name != "paramo_expiry_lag_seconds") continue;
    lags += sample.labels + std::to_string(std::lround(sample.value));
  }
  return lags;
}

// The first table needs five batches. Each takes 4 x 4,096 x 6.352 us = 104 ms.
TEST(DeletionPaceTest, ALongExpiryHoldsUpNoOtherAndShowsItsLag) {
  constexpr absl::Duration kTurn = absl::Milliseconds(110);
  CpuShare share(1);
  PacedShard shard(share, 20000);
  const TableShard& other = AddEvictedTable(shard, 200);
  const uint32_t later = Now() + 2 * kHour;
  shard.RowsAfter({}, later);
  ASSERT_GE(other.rows(), 195U);
  shard.RowsAfter(kTurn, later);
  EXPECT_GE(shard.RowsAfter(kTurn, later), 10000U);
  EXPECT_EQ(other.rows(), 0U);
  shard.RowsAfter({}, later + 30);
  EXPECT_EQ(DescribeExpiryLag(shard), R"({table="t"}30)");
  for (int turn = 0; turn < 10; ++turn) shard.RowsAfter(kTurn, later + 30);
  EXPECT_EQ(shard->table().rows(), 0U);
  EXPECT_EQ(DescribeExpiryLag(shard), R"({table=""}0)");
}

TEST(DeletionPaceTest, ARowLimitWaitsForItsTurns) {
  CpuShare share(1);
  PacedShard shard(share, 200);
  shard->SetRowsPerShard(96);
  EXPECT_EQ(shard.RowsAfter({}), 200U);
  EXPECT_GE(shard.RowsAfter(absl::Milliseconds(6)), 195U);  // it has sampled
  EXPECT_EQ(shard.RowsAfter(absl::Milliseconds(6)), 90U);
}

// The ceiling is 1,024 rows above the limit.
TEST(DeletionPaceTest, ARowLimitStopsWaitingBeforeNewKeysHaveTo) {
  CpuShare share(1);
  PacedShard shard(share, 200);
  shard->SetRowsPerShard(96);
  ASSERT_EQ(shard.RowsAfter({}), 200U);
  const std::vector<Key> keys = KeysOf(2, 800);
  ASSERT_EQ(shard->Train({keys.begin() + 200, keys.end()})->outcome(),
            wire::Outcome::kApplied);
  shard->FlushSome(keys.size());
  EXPECT_LT(shard.RowsAfter({}), 700U);
}

TEST(LrScaleTest, ARoundAveragesScalesPerRowAcrossARestart) {
  EditHarness h;
  const std::vector<Key> keys = KeysOf(2, 2);
  h.Join(0, 100);
  h.Join(1, 101);
  h.Push(h.First(100, Form::kLrScale), {keys[0]}, Scaled(5, 2));
  h.Restart();
  h.Push(h.First(101, 0), keys, std::vector<float>(6, 2));
  h.Kill();
  EXPECT_THAT(h.Row(keys[0]), Each(-6));  // mean scale 3, mean gradient 2
  EXPECT_THAT(h.Row(keys[1]), Each(-1));  // scale 1, mean gradient 1
}

}  // namespace
}  // namespace paramo
