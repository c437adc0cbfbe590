// A table that evicts, flushes and crashes equals one that stays in memory.
#include <cstdlib>

#include <gtest/gtest.h>

#include "server/table/cold_keys.h"
#include "tests/unit/server/table/table_scenario.h"

namespace paramo {
namespace {

TableConfig RandomTableConfig(BitGen& random) {
  constexpr const char* kRules[] = {"sgd", "adagrad", "rowwise_adagrad",
                                    "adam"};
  const auto dim = static_cast<uint32_t>(1 + random.Below(9));
  TableConfig config = MakeConfig(dim, kRules[random.Below(4)]);
  config.initializer = {.kind = Initializer::Kind::kUniform, .a = 0.5};
  config.policy = NonFinitePolicy::kSkipRow;
  config.storage = static_cast<Storage>(random.Below(3));
  config.admit_after = static_cast<uint32_t>(random.Below(5));
  return config;
}

// `table` may have cold records, which only the checksum covers.
void ExpectEqualsTwin(const TableShard& table, const TableScenario& scenario) {
  const TableShard& twin = scenario.twin();
  ASSERT_EQ(table.rows(), twin.rows());
  ASSERT_EQ(table.pending_keys(), twin.pending_keys());
  for (const Key key : scenario.keys()) {
    const absl::string_view expected = twin.FindRecord(key).value_or("");
    if (!table.MayBeCold(key)) {
      ASSERT_EQ(table.FindRecord(key).value_or(""), expected) << "key " << key;
    }
  }
  ASSERT_EQ(table.Checksum(), twin.Checksum());
}

// Checks what a crash at this moment would leave, without causing one.
void ExpectReplayGivesTwin(TableScenario& scenario) {
  StoredTable& stored = scenario.stored();
  const std::optional<StoredTable::State> state = stored.LoadState();
  if (!state) return;
  TableShard table(scenario.twin().config(), 0);
  const auto runs = stored.table().stored_runs();
  table.ExpectRecords(runs.get());
  CheckOk(stored.store().ScanRuns(
      *runs, [&](absl::string_view record) { return table.Restore(record); }));
  const Lsn newest = std::max(table.newest_lsn(), state->newest_deletion);
  for (Lsn lsn = state->lsn; lsn < scenario.lsn(); ++lsn) {
    scenario.log()[lsn].ApplyTo(table, newest);
  }
  SCOPED_TRACE(absl::StrCat("replayed after lsn ", state->lsn));
  ExpectEqualsTwin(table, scenario);
}

void ExpectPullEqualsTwin(TableScenario& scenario) {
  const std::vector<Key> keys = scenario.RandomKeys();
  const std::vector<float> expected = Pull(scenario.twin(), keys);
  TableShard& table = scenario.stored().table();
  RowPins pins;
  if (!NoneIsCold({{&table, keys}})) pins = scenario.stored().Hold(keys);
  EXPECT_EQ(Pull(table, keys), expected);
}

struct Coverage {
  int replacing_sweeps = 0;
  int steps_with_cold_rows = 0;
  int steps_with_cold_pending_keys = 0;
  int rolling_checksums = 0;
};

void RunScenario(uint64_t seed, Coverage& coverage) {
  BitGen random(seed);
  const TableConfig config = RandomTableConfig(random);
  TableScenario scenario(config, random.Next(), /*keys=*/8 + random.Below(40));
  StoredTable& stored = scenario.stored();
  if (seed % 2 == 1) stored.SetLimited(false);  // so that sweeps rewrite rows
  for (int step = 0; step < 600 && !testing::Test::HasFailure(); ++step) {
    SCOPED_TRACE(absl::StrCat("seed ", seed, ", step ", step));
    if (scenario.Step()) ExpectReplayGivesTwin(scenario);
    if (random.Below(scenario.replaying() ? 60 : 300) == 0) stored.Restart();
    const auto sum = stored.table().RollingChecksum(random.Below(3));
    if (sum) {
      EXPECT_EQ(*sum, stored.table().Checksum());
      ++coverage.rolling_checksums;
    }
    if (scenario.replaying()) continue;
    ExpectEqualsTwin(stored.table(), scenario);
    if (random.Below(20) == 0) ExpectPullEqualsTwin(scenario);
    coverage.steps_with_cold_rows +=
        stored.table().cold(TableShard::Part::kRows) > 0;
    coverage.steps_with_cold_pending_keys +=
        stored.table().cold(TableShard::Part::kStubs) > 0;
  }
  if (testing::Test::HasFailure()) return;
  SCOPED_TRACE(absl::StrCat("seed ", seed, ", at the end"));
  while (scenario.replaying()) scenario.ApplyNext();
  stored.Hold(scenario.keys());
  EXPECT_FALSE(stored.table().has_cold());
  ExpectEqualsTwin(stored.table(), scenario);
  coverage.replacing_sweeps += stored.replacing_sweeps();
}

// PARAMO_TABLE_SEEDS=5000 makes a longer run.
TEST(StoredTable, EqualsATableThatNeverEvictsOrCrashes) {
  const char* wanted = std::getenv("PARAMO_TABLE_SEEDS");
  const uint64_t seeds =
      wanted == nullptr ? 16 : std::strtoull(wanted, nullptr, 10);
  Coverage coverage;
  for (uint64_t seed = 0; seed < seeds; ++seed) {
    RunScenario(seed, coverage);
    if (HasFailure()) return;
  }
  EXPECT_GT(coverage.replacing_sweeps, 0);
  EXPECT_GT(coverage.steps_with_cold_rows, 0);
  EXPECT_GT(coverage.steps_with_cold_pending_keys, 0);
  EXPECT_GT(coverage.rolling_checksums, 0);
}

// The row takes a slot that the sweep does not cover, and replay starts after
// the push that was counted.
TEST(StoredTable, ASweepStoresAPendingKeyThatIsAdmittedMeanwhile) {
  TableConfig config = MakeConfig(1);
  config.admit_after = 2;
  TableScenario scenario(config, /*seed=*/0, /*keys=*/2);
  const TableChange push = {.push = {{0}, {{1}}}};
  scenario.Append(push);
  scenario.stored().CollectSweep(0);
  scenario.Append(push);
  scenario.stored().CollectSweep(10);
  scenario.stored().StoreBatch();
  scenario.stored().Restart();
  ASSERT_EQ(scenario.stored().applied(), 1u);
  scenario.ApplyNext();
  EXPECT_EQ(scenario.stored().table().rows(), 1u);
}

TEST(StoredTable, TheRowLimitCountsColdRowsButDoesNotRefuseThem) {
  StoredTable stored(MakeConfig(1), /*index_bytes_max=*/1 << 20);
  stored.Apply({.push = {{1, 2}, {{1}, {1}}}, .stamp = {.lsn = 1}});
  stored.StoreAll();
  TableShard full(MakeConfig(1), 0, /*rows_max=*/2);
  full.SetStore(&stored.store());
  stored.table().ForEachRow(
      [&](absl::string_view record) { CheckOk(full.Restore(record)); });
  ASSERT_EQ(full.Evict(0, 2), 2u);
  EXPECT_TRUE(full.CheckRoom({1, 2}).ok());
  EXPECT_TRUE(absl::IsResourceExhausted(full.CheckRoom({3})));
}

}  // namespace
}  // namespace paramo
