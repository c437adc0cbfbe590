// Copy-on-write against a table that changes between any two reader steps.
#include <gmock/gmock.h>

#include "server/snapshot/capture_reader.h"
#include "server/snapshot/table_tracker.h"
#include "tests/unit/server/table/table_scenario.h"

namespace paramo {
namespace {

using Rows = std::map<Key, std::string>;

constexpr uint32_t kWidth = 1023;  // 31 rows make a batch of the reader

TableConfig Config(int seed) {
  TableConfig config = MakeConfig(kWidth);
  config.policy = NonFinitePolicy::kSkipRow;
  config.initializer = {.kind = Initializer::Kind::kUniform, .a = 0.5};
  config.admit_after = 3;
  config.storage = static_cast<Storage>(seed % 3);
  return config;
}

// The parameter is the seed.
class CaptureTest : public testing::TestWithParam<int> {
 protected:
  CaptureTest() {
    for (int i = 0; i < 400; ++i) scenario_.Step();
    tracker_ = std::make_shared<TableTracker>(table_, scenario_.lsn());
    table_.SetObserver(tracker_);
  }

  void Change(Key key, uint32_t form) {
    scenario_.Append({.push = {{key}, {std::vector<float>(kWidth, 1)}},
                      .stamp = {.form = wire::Form(form)}});
  }

  void Disturb() {
    if (!disturbs_) return;
    for (uint64_t n = random_.Below(20); n > 0; --n) scenario_.Step();
  }

  // All rows and pending keys in float32, from the table that never evicts.
  Rows Expected() const {
    Rows rows;
    for (const auto& [key, record] : scenario_.Records()) {
      table_.format().AppendWide(record, rows[key]);
    }
    return rows;
  }

  // The rows that changed after `since`, as of now.
  absl::StatusOr<Rows> Capture(Lsn since) {
    CapturedTable cut;
    cut.table = table_.config().id;
    cut.range = {since, scenario_.lsn()};
    cut.record_bytes = table_.format().wide().record_bytes();
    cut.rows = table_.rows() + table_.pending_keys();
    cut.capture = tracker_->Capture(cut.range, spool_);
    const auto run = [&](CaptureStep step) {
      Disturb();
      step(*cut.capture.lock());
      Disturb();
      return absl::OkStatus();
    };
    Rows rows;
    const auto emit = [&](absl::string_view records) {
      for (; !records.empty(); records.remove_prefix(cut.record_bytes)) {
        Key key = 0;
        std::memcpy(&key, records.data(), sizeof(key));
        EXPECT_TRUE(
            rows.emplace(key, records.substr(0, cut.record_bytes)).second)
            << "key " << key << " was emitted twice";
      }
      return absl::OkStatus();
    };
    PARAMO_RETURN_IF_ERROR(ReadCapture(cut, *spool_, run, emit));
    return rows;
  }

  BitGen random_{static_cast<uint64_t>(GetParam())};
  TableScenario scenario_{Config(GetParam()), random_.Next(), /*keys=*/120};
  TableShard& table_ = scenario_.stored().table();
  TempDir dir_;
  std::shared_ptr<Spool> spool_ = *Spool::Open(dir_.path());
  std::shared_ptr<TableTracker> tracker_;
  bool disturbs_ = true;
};

TEST_P(CaptureTest, LayersAddUpToTheTableAtEachCut) {
  scenario_.stored().EvictAll();
  ASSERT_GT(table_.cold(TableShard::Part::kRows), 0u);
  ASSERT_GT(table_.cold(TableShard::Part::kStubs), 0u);
  Rows restored;
  Lsn since = 0;
  for (int snapshot = 0; snapshot < 4; ++snapshot) {
    const Rows expected = Expected();
    const LsnRange range = {since, scenario_.lsn()};
    for (const Key key : tracker_->deletions().ListKeys(range))
      restored.erase(key);
    const absl::StatusOr<Rows> layer = Capture(since);
    ASSERT_TRUE(layer.ok()) << layer.status();
    for (const auto& [key, record] : *layer) {
      EXPECT_TRUE(restored[key] != record) << "key " << key << " is unchanged";
      restored[key] = record;
    }
    ASSERT_TRUE(restored == expected) << "snapshot " << snapshot;
    since = range.cut;
    if (snapshot % 2 == 0) scenario_.stored().EvictAll();
  }
}

INSTANTIATE_TEST_SUITE_P(Seeds, CaptureTest, testing::Range(0, 9));

using CaptureLimitTest = CaptureTest;

TEST_P(CaptureLimitTest, AnUnusableSpoolFailsOnlyThatCapture) {
  spool_ = std::make_shared<Spool>(Descriptor());
  EXPECT_TRUE(absl::IsResourceExhausted(Capture(0).status()));
  spool_ = *Spool::Open(dir_.path());
  const Rows expected = Expected();
  EXPECT_TRUE(Capture(0).value() == expected);
}

TEST_P(CaptureLimitTest, EvictedRowsThatTheStoreLacksFailTheCapture) {
  scenario_.stored().EvictAll();
  ASSERT_TRUE(scenario_.stored().store().DropTable(table_.config().id).ok());
  disturbs_ = false;
  EXPECT_THAT(std::string(Capture(0).status().message()),
              testing::HasSubstr("rows, but the cut contained"));
}

TEST_P(CaptureLimitTest, AnIncrementSkipsTheRunsThatItsParentHad) {
  disturbs_ = false;
  scenario_.stored().EvictAll();
  const Lsn parent = scenario_.lsn();
  ASSERT_GT(Capture(0).value().size(), 10u);
  Change(5, wire::Form::kAssign);
  scenario_.stored().EvictAll();
  TableScan scan(1 << 20, parent);
  tracker_->Capture({parent, scenario_.lsn()}, spool_).lock()->Begin(scan);
  int read = 0;
  while (!scan.done()) {
    ASSERT_TRUE(scan.Prepare().ok());
    scan.Take(table_, [&](absl::string_view) { ++read; });
  }
  EXPECT_EQ(read, 1);
}

TEST_P(CaptureLimitTest, TheOldestDeletionsAreForgotten) {
  const Lsn cut = scenario_.lsn();
  EXPECT_FALSE(tracker_->Tracks(cut - 1));
  for (int deletions = 0; deletions <= 1024; ++deletions) {
    ASSERT_TRUE(tracker_->Tracks(cut));
    Change(5, wire::Form::kAssign);
    Change(5, wire::Form::kDelete);
  }
  EXPECT_FALSE(tracker_->Tracks(cut + 1));
  EXPECT_TRUE(tracker_->Tracks(cut + 2));
}

INSTANTIATE_TEST_SUITE_P(Seeds, CaptureLimitTest, testing::Values(1));

TEST(DeletionLog, ACopyKeepsItsKeysWhileTheLogMovesOn) {
  DeletionLog log;
  DeletionLog copy;
  for (Lsn lsn = 1; lsn <= 9000; ++lsn) {
    log.Add(/*key=*/9000 - lsn, lsn);
    if (log.size() > 2500) {
      ASSERT_EQ(log.ForgetOldest(), lsn - 2500);
    }
    if (lsn == 5000) copy = log;
  }
  const std::vector<Key> keys = copy.ListKeys({.since = 2600, .cut = 4999});
  ASSERT_EQ(keys.size(), 2399U);
  EXPECT_EQ(keys.front(), 4001U);
  EXPECT_EQ(keys.back(), 6399U);
}

}  // namespace
}  // namespace paramo
