// Copy-on-write against a table that changes between any two reader steps.
#include <gmock/gmock.h>

#include <cmath>

#include "server/snapshot/capture_reader.h"
#include "server/snapshot/table_tracker.h"
#include "tests/unit/server/store/store_test_util.h"
#include "tests/unit/server/table/table_test_util.h"

namespace paramo {
namespace {

using Rows = std::map<Key, std::string>;

constexpr uint32_t kWidth = 1024;  // 31 rows make a batch of the reader
constexpr Key kKeys = 120;

absl::string_view Text(absl::Span<const uint8_t> bytes) {
  return {reinterpret_cast<const char*>(bytes.data()), bytes.size()};
}

TableConfig Config() {
  TableConfig config = MakeConfig(kWidth);
  config.policy = NonFinitePolicy::kSkipRow;
  config.memory_budget = 1;
  config.admit_after = 2;
  return config;
}

// The parameter is the seed.
class CaptureTest : public testing::TestWithParam<int> {
 protected:
  CaptureTest() {
    for (Key i = 0; i < 3 * kKeys; ++i) ChangeRandomRow();
    tracker_ = std::make_shared<TableTracker>(table_, lsn_);
    table_.SetObserver(tracker_);
  }

  void Change(Key key, float gradient, uint32_t form = 0) {
    if (table_.IsCold(key)) {
      const std::string& row = model_.at(key);
      const auto* bytes = reinterpret_cast<const uint8_t*>(row.data());
      ASSERT_TRUE(table_.FetchBack({bytes, row.size()}, {}, {}).ok());
    }
    const TestPush push = {{key}, {std::vector<float>(kWidth, gradient)}};
    table_.Apply(push.keys, push.grads().data(),
                 {.lsn = ++lsn_, .form = wire::Form(form)});
    model_[key] = std::string(Text(table_.ReadRecord(key)));
    if (model_[key].empty()) model_.erase(key);
  }

  void ChangeRandomRow() {
    const Key key = random_.Below(kKeys) - 1;  // includes 0 and the largest key
    const uint64_t kind = random_.Below(8);
    if (kind == 0) return Change(key, 0, wire::Form::kDelete);
    if (kind == 1) return Change(key, 7, wire::Form::kAssign);
    Change(key, kind < 4 ? NAN : 1);  // the rule skips a NaN
  }

  void StoreAndEvict() {
    FlushBatch batch(1);
    const TableId id = table_.config().id;
    const auto add = [&](auto record) { batch[0].AddRow(id, Text(record)); };
    table_.BeginSweep();
    table_.CollectDirty(SIZE_MAX, add);
    table_.CollectDeleted(
        add, [&](Key key) { batch[0].deleted.emplace_back(id, key); });
    batch[0].state = "state";
    ASSERT_TRUE(store_->Ingest(batch).ok());
    Settle(table_, /*stored=*/true);
    table_.SweepStored();
    table_.Evict(/*bytes=*/0, random_.Below(kKeys));
    table_.Shrink(/*bytes=*/0, kKeys);
  }

  void Disturb() {
    for (uint64_t n = random_.Below(20); n > 0; --n) ChangeRandomRow();
    if (random_.Below(4) == 0) StoreAndEvict();
  }

  // The rows that changed after `since`, as of now.
  absl::StatusOr<Rows> Capture(Lsn since) {
    CapturedTable cut;
    cut.table = table_.config().id;
    cut.range = {since, lsn_};
    cut.record_bytes = table_.layout().record_bytes();
    cut.rows = model_.size();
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
    PARAMO_RETURN_IF_ERROR(ReadCapture(cut, *store_, *spool_, run, emit));
    return rows;
  }

  BitGen random_{static_cast<uint64_t>(GetParam())};
  TempDir dir_;
  std::unique_ptr<RowStore> store_ = MustOpen(dir_.path());
  std::shared_ptr<Spool> spool_ = *Spool::Open(dir_.path());
  TableShard table_{Config(), /*shard=*/0};
  std::shared_ptr<TableTracker> tracker_;
  Rows model_;
  Lsn lsn_ = 0;
};

TEST_P(CaptureTest, LayersAddUpToTheTableAtEachCut) {
  Rows restored;
  Lsn since = 0;
  for (int snapshot = 0; snapshot < 4; ++snapshot) {
    const Rows expected = model_;
    const LsnRange range = {since, lsn_};
    for (const Key key : tracker_->DeletedKeys(range)) restored.erase(key);
    const absl::StatusOr<Rows> layer = Capture(since);
    ASSERT_TRUE(layer.ok()) << layer.status();
    for (const auto& [key, record] : *layer) {
      EXPECT_TRUE(restored[key] != record) << "key " << key << " is unchanged";
      restored[key] = record;
    }
    ASSERT_TRUE(restored == expected) << "snapshot " << snapshot;
    since = range.cut;
  }
}

INSTANTIATE_TEST_SUITE_P(Seeds, CaptureTest, testing::Range(0, 8));

using CaptureLimitTest = CaptureTest;

TEST_P(CaptureLimitTest, AnUnusableSpoolFailsOnlyThatCapture) {
  spool_ = std::make_shared<Spool>(Descriptor());
  EXPECT_TRUE(absl::IsResourceExhausted(Capture(0).status()));
  spool_ = *Spool::Open(dir_.path());
  const Rows expected = model_;
  EXPECT_TRUE(Capture(0).value() == expected);
}

TEST_P(CaptureLimitTest, AnEvictedRowMissingFromTheStoreIsDataLoss) {
  while (table_.resident_rows() > 0) StoreAndEvict();
  ASSERT_TRUE(store_->DropTable(table_.config().id).ok());
  EXPECT_TRUE(absl::IsDataLoss(Capture(0).status()));
}

TEST_P(CaptureLimitTest, TheOldestDeletionsAreForgotten) {
  const Lsn cut = lsn_;
  EXPECT_FALSE(tracker_->Tracks(cut - 1));
  for (int deletions = 0; deletions <= 1024; ++deletions) {
    ASSERT_TRUE(tracker_->Tracks(cut));
    Change(5, 1, wire::Form::kAssign);
    Change(5, 0, wire::Form::kDelete);
  }
  EXPECT_FALSE(tracker_->Tracks(cut + 1));
  EXPECT_TRUE(tracker_->Tracks(cut + 2));
}

INSTANTIATE_TEST_SUITE_P(Seeds, CaptureLimitTest, testing::Values(1));

}  // namespace
}  // namespace paramo
