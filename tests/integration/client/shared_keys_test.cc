// PullPart::OnlyKeysOf against a real cluster.
#include <gtest/gtest.h>

#include <algorithm>
#include <cstdint>
#include <vector>

#include "paramo/key_plan.h"
#include "tests/integration/client/counting_client.h"

namespace paramo {
namespace {

// The first `count` positive multiples of `factor`, descending.
std::vector<uint64_t> MultiplesOf(uint64_t factor, size_t count) {
  std::vector<uint64_t> keys(count);
  for (size_t i = 0; i < count; ++i) keys[i] = (count - i) * factor;
  return keys;
}

// The rows of 300 even keys are 1. A row that a pull leaves alone is 7.
class SharedKeysTest : public testing::Test {
 protected:
  SharedKeysTest() {
    table_.Push(plan_.keys(), std::vector<float>(300, -1)).value();
  }
  std::vector<float> PullOnlyKeysOf(const KeyPlan& other) const {
    std::vector<float> rows(300, 7);
    EXPECT_TRUE(
        client_.cluster->Pull({{PullPart(plan_, rows).OnlyKeysOf(other)}})
            .ok());
    return rows;
  }

  test::TestCluster servers_{{.servers = 1, .shards = 8}};
  test::CountingClient client_{servers_};
  const Table table_ = client_.MakeTable("narrow", 1);
  const KeyPlan plan_{table_, MultiplesOf(2, 300)};
};

// With three keys, most shards have none of the other plan.
TEST_F(SharedKeysTest, APullLeavesTheOtherRowsAlone) {
  for (const size_t count : {3, 500}) {
    const std::vector<float> rows =
        PullOnlyKeysOf(KeyPlan(table_, MultiplesOf(3, count)));
    for (size_t i = 0; i < rows.size(); ++i) {
      const uint64_t key = plan_.keys()[i];
      EXPECT_EQ(rows[i], key % 3 == 0 && key <= 3 * count ? 1 : 7) << key;
    }
  }
}

TEST_F(SharedKeysTest, APullWithoutSharedKeysSucceeds) {
  EXPECT_GE(std::ranges::count(PullOnlyKeysOf(KeyPlan(table_, {})), 7), 299);
}

TEST_F(SharedKeysTest, APlanOfAnotherTableHasNoEffect) {
  const KeyPlan foreign(client_.table, MultiplesOf(3, 3));
  EXPECT_EQ(PullOnlyKeysOf(foreign), std::vector<float>(300, 1));
}

}  // namespace
}  // namespace paramo
