// Reading a whole table while it changes, flushes and evicts.
#include "server/table/table_scan.h"

#include <numeric>

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "tests/unit/server/table/table_scenario.h"

namespace paramo {
namespace {

TableConfig ScannedConfig(int seed) {
  TableConfig config = MakeConfig(3, "adagrad");
  config.policy = NonFinitePolicy::kSkipRow;
  config.admit_after = 3;
  config.storage = static_cast<Storage>(seed % 3);
  return config;
}

// The parameter is the seed.
class TableScanTest : public testing::TestWithParam<int> {
 protected:
  void Disturb(uint64_t steps_max) {
    for (uint64_t n = random_.Below(steps_max); n > 0; --n) {
      scenario_.Step();
      std::erase_if(lasting_, [&](Key key) { return Current(key).empty(); });
    }
  }

  absl::string_view Current(Key key) const {
    return scenario_.twin().FindRecord(key).value_or("");
  }

  void ScanAndCheck(Lsn since) {
    for (const auto& [key, record] : scenario_.Records()) {
      if (RecordLsn(record) > since) lasting_.insert(key);
    }
    TableScan scan(/*batch_bytes=*/1 + random_.Below(400), since);
    scan.Begin(table_);
    std::optional<Key> passed;
    while (!scan.done()) {
      Disturb(10);
      ASSERT_TRUE(scan.Prepare().ok());
      Disturb(10);
      const std::optional<Key> last =
          scan.Take(table_, [&](absl::string_view record) {
            const Key key = RecordKey(record);
            EXPECT_TRUE(!passed || *passed < key) << "key " << key;
            EXPECT_EQ(record, Current(key)) << "key " << key;
            passed = key;
            lasting_.erase(key);
          });
      if (!last) continue;
      EXPECT_LE(passed.value_or(0), *last);
      passed = last;
      ASSERT_TRUE(lasting_.empty() || *lasting_.begin() > *last)
          << "key " << *lasting_.begin() << " was missed";
    }
    EXPECT_EQ(passed, ~Key{0});
  }

  BitGen random_{static_cast<uint64_t>(GetParam())};
  TableScenario scenario_{ScannedConfig(GetParam()), random_.Next(),
                          /*keys=*/60};
  TableShard& table_ = scenario_.stored().table();
  std::set<Key> lasting_;  // not yielded yet, and never absent since Begin
};
INSTANTIATE_TEST_SUITE_P(Seeds, TableScanTest, testing::Range(0, 6));

TEST_P(TableScanTest, YieldsEachLastingKeyOnceWithItsCurrentRecord) {
  for (int scan = 0; scan < 6 && !HasFailure(); ++scan) {
    Disturb(200);
    if (scan == 1) scenario_.stored().EvictAll();
    ScanAndCheck(scan % 3 == 2 ? random_.Below(scenario_.lsn() + 1) : 0);
  }
}

TEST_P(TableScanTest, AListingHasTheRowsOfTheMomentItBegan) {
  for (int round = 0; round < 40; ++round) {
    if (round == 20) scenario_.stored().EvictAll();
    const Key from = scenario_.RandomKeys().front() + random_.Below(2);
    const size_t limit = random_.Below(1 + random_.Below(70));
    std::vector<Key> expected;
    for (const auto& [key, record] : Records(scenario_.twin())) {
      if (key >= from && expected.size() < limit) expected.push_back(key);
    }
    KeyListing listing(table_, from, limit);
    Disturb(40);
    ASSERT_EQ(listing.Finish().value(), expected) << "round " << round;
  }
}

TEST_P(TableScanTest, AListingInSlicesHasEveryLastingRow) {
  for (int round = 0; round < 12; ++round) {
    Disturb(100);
    std::set<Key> always, ever;
    for (const auto& [key, record] : Records(scenario_.twin()))
      always.insert(key);
    ever = always;
    const size_t limit = 1 + random_.Below(40);
    KeyListing listing(table_, 0, limit, /*slice_slots=*/2);
    while (!listing.walked()) {
      for (uint64_t n = random_.Below(8); n > 0; --n) {
        scenario_.Step();
        const auto rows = Records(scenario_.twin());
        std::erase_if(always, [&](Key key) { return !rows.contains(key); });
        for (const auto& [key, record] : rows) ever.insert(key);
      }
      listing.Prepare();
      listing.Continue(table_);
    }
    const std::vector<Key> keys = listing.Finish().value();
    if (keys.size() == limit) {
      always.erase(always.upper_bound(keys.back()), always.end());
    }
    ASSERT_TRUE(std::ranges::includes(keys, always)) << "round " << round;
    ASSERT_TRUE(std::ranges::includes(ever, keys)) << "round " << round;
  }
}

// The counts stand for the length of a task on the strand.
TEST(TableScan, NoStepCoversMoreThanASliceOfALargeTable) {
  constexpr size_t kSlices = 5;
  TableShard table(MakeConfig(1), 0);
  TestPush push = {std::vector<Key>(RecordWalk::kSliceSlots),
                   {RecordWalk::kSliceSlots, {1.0F}}};
  for (Lsn lsn = 1; lsn <= kSlices; ++lsn) {
    std::iota(push.keys.begin(), push.keys.end(), lsn << 32);
    Apply(table, push, lsn);
  }
  size_t steps = 1;
  KeyListing listing(table, 0, /*limit=*/1);
  for (; !listing.walked(); ++steps) listing.Continue(table);
  EXPECT_EQ(steps, kSlices);
  for (const Lsn since : {Lsn{0}, kSlices}) {
    TableScan scan(/*batch_bytes=*/4 << 20, since);
    scan.Begin(table);
    steps = 1;
    while (scan.Prepare().ok() && !scan.Take(table, [](auto) {})) ++steps;
    EXPECT_EQ(steps, kSlices);
  }
  for (steps = 1; !table.RollingChecksum(table.ChecksumSliceRows());) ++steps;
  EXPECT_EQ(table.rows() / steps, 4096U);
}

TEST_P(TableScanTest, ListingsThatStopEarlyAddUpToAllRows) {
  while (scenario_.lsn() < 100) scenario_.Step();
  scenario_.stored().EvictAll();
  Disturb(10);
  std::vector<Key> expected, listed;
  for (const auto& [key, record] : Records(scenario_.twin())) {
    expected.push_back(key);
  }
  for (std::optional<Key> from = 0; from;) {
    KeyListing listing(table_, *from, /*limit=*/1000);
    const std::vector<Key> keys =
        listing.Finish([&] { return random_.Below(2) == 0; }).value();
    listed.insert(listed.end(), keys.begin(), keys.end());
    ASSERT_TRUE(!listing.next() || *listing.next() > *from);
    from = listing.next();
  }
  EXPECT_EQ(listed, expected);
}

// A record's last use is its lsn, unless it was assigned.
TEST_P(TableScanTest, FindsTheStoredKeysThatWereNotUsedLately) {
  while (scenario_.lsn() < 100) scenario_.Step();
  scenario_.stored().StoreAll();
  constexpr uint32_t kCutoff = 80;
  std::vector<Key> expected;
  for (const auto& [key, record] : scenario_.Records()) {
    const auto* row = reinterpret_cast<const std::byte*>(record.data());
    if (HeaderOf(row).last_use < kCutoff) expected.push_back(key);
  }
  ASSERT_THAT(expected, testing::SizeIs(testing::Gt(3)));
  const auto runs = table_.stored_runs();
  std::vector<Key> found;
  for (std::optional<Key> from = 0; from;) {
    Disturb(60);
    const StoredKeys some = FindUnusedSince(scenario_.stored().store(), *runs,
                                            *from, kCutoff, /*limit=*/3)
                                .value();
    EXPECT_LE(some.keys.size(), 3u);
    found.insert(found.end(), some.keys.begin(), some.keys.end());
    from = some.next;
  }
  EXPECT_EQ(found, expected);
}

// The key is cold at Begin, so the scan can learn of it only from the store.
TEST(TableScan, YieldsARowThatBecomesPendingWhileAllRunsAreReplaced) {
  TableConfig config = MakeConfig(1);
  config.admit_after = 2;
  TableScenario scenario(config, /*seed=*/0, /*keys=*/2);
  StoredTable& stored = scenario.stored();
  const auto assign = [&](uint32_t count) {
    scenario.Append({.push = {{0}, {{1, 0, std::bit_cast<float>(count), 0}}},
                     .stamp = {.form = wire::Form(wire::Form::kAssign |
                                                  wire::Form::kCounters)}});
  };
  const TableChange other = {.push = {{~Key{0}}, {{1}}},
                             .stamp = {.initial = true}};
  scenario.Append(other);  // so that the sweep has a row to store
  assign(2);
  stored.EvictAll();
  TableScan scan(/*batch_bytes=*/1024);
  scan.Begin(stored.table());

  stored.SetLimited(false);
  stored.Hold(scenario.keys());
  assign(3);
  scenario.Append({.push = other.push});
  stored.CollectSweep(0);
  assign(1);
  stored.CollectSweep(10);
  stored.StoreBatch();
  ASSERT_EQ(stored.replacing_sweeps(), 1);

  std::vector<Key> keys;
  while (!scan.done()) {
    ASSERT_TRUE(scan.Prepare().ok());
    scan.Take(stored.table(), [&](absl::string_view record) {
      keys.push_back(RecordKey(record));
    });
  }
  EXPECT_THAT(keys, testing::ElementsAre(0, ~Key{0}));
}

}  // namespace
}  // namespace paramo
