// Reading a table's values in pages while it changes, shrinks and evicts.
#include "server/table/value_scan.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <optional>
#include <set>
#include <span>
#include <vector>

#include "tests/unit/server/table/table_scenario.h"

namespace paramo {
namespace {

constexpr uint32_t kScannedDim = 3;

TableConfig ValueScanConfig(int seed) {
  TableConfig config = MakeConfig(kScannedDim, "adagrad");
  config.policy = NonFinitePolicy::kSkipRow;
  config.admit_after = 1 + seed % 2 * 2;
  config.storage = static_cast<Storage>(seed % 3);
  return config;
}

// The parameter is the seed.
class ValueScanTest : public testing::TestWithParam<int> {
 protected:
  void Disturb(uint64_t steps_max) {
    for (uint64_t n = random_.Below(steps_max); n > 0; --n) {
      scenario_.Step();
      std::erase_if(lasting_, [&](Key key) { return !twin_.Find(key); });
    }
  }

  void Check(const ValueScan::Batch& batch) {
    for (size_t i = 0; i < batch.keys.size(); ++i) {
      const std::byte* row = twin_.Find(batch.keys[i]);
      ASSERT_NE(row, nullptr) << "key " << batch.keys[i];
      EXPECT_THAT(
          std::span(batch.values).subspan(i * kScannedDim, kScannedDim),
          testing::ElementsAreArray(twin_.format().Value(row), kScannedDim));
      lasting_.erase(batch.keys[i]);
    }
  }

  void ScanAndCheck() {
    for (const Key key : scenario_.keys()) {
      if (twin_.Find(key) != nullptr) lasting_.insert(key);
    }
    const size_t batch_bytes = 1 + random_.Below(400);
    std::optional<ValueScan> scan;
    scan.emplace(batch_bytes, ValueScan::Position());
    ValueScan::Batch batch;
    while (!scan->done()) {
      if (random_.Below(4) == 0) {  // the next page
        scan.emplace(batch_bytes, ValueScan::Position(scan->position()));
      }
      Disturb(8);
      CheckOk(scan->Prepare());
      Disturb(8);
      CheckOk(scan->Take(scenario_.stored().table(), batch));
      Check(batch);
    }
    EXPECT_THAT(lasting_, testing::IsEmpty());
  }

  BitGen random_{static_cast<uint64_t>(GetParam())};
  TableScenario scenario_{ValueScanConfig(GetParam()), random_.Next(),
                          /*keys=*/60};
  const TableShard& twin_ = scenario_.twin();
  std::set<Key> lasting_;  // not yielded yet, and never absent since the start
};
INSTANTIATE_TEST_SUITE_P(Seeds, ValueScanTest, testing::Range(0, 6));

TEST_P(ValueScanTest, YieldsEachLastingRowWithItsCurrentValue) {
  for (int scan = 0; scan < 8 && !HasFailure(); ++scan) {
    Disturb(200);
    if (scan == 4) scenario_.stored().EvictAll();
    ScanAndCheck();
  }
}

}  // namespace
}  // namespace paramo
