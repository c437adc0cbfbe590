#include "server/coordinator/recovery/erased_keys.h"

#include <gmock/gmock.h>

#include "common/base/limits.h"
#include "paramo/v1/snapshot.pb.h"

namespace paramo {
namespace {

class ErasedKeyRecordTest : public testing::Test {
 protected:
  // The table's id is that of the entry.
  absl::Status Add(uint32_t id, const std::string& table, size_t keys,
                   int64_t unix_ms) {
    v1::ErasedKeys entry;
    entry.set_id(id);
    entry.add_tables(table);
    entry.add_table_ids(id);
    for (size_t i = 0; i < keys; ++i) entry.add_hashes(i);
    return record_.Add(entry, absl::FromUnixMillis(unix_ms));
  }

  // Returns the number of hashes in each entry, as a restarted coordinator
  // lists them.
  std::vector<int> List(const std::string& table, int64_t since_unix_ms,
                        uint32_t id = 0) {
    Changes unused;
    ErasedKeyRecord loaded(unused);
    for (const auto& [key, value] : changes_.writes()) {
      EXPECT_TRUE(!value || loaded.Load(*value).ok());
    }
    v1::ListErasedKeysRequest request;
    request.add_tables(table);
    request.add_table_ids(id);
    request.set_since_unix_ms(since_unix_ms);
    v1::ListErasedKeysReply reply;
    loaded.FillList(request, reply);
    std::vector<int> counts;
    for (const v1::ErasedKeys& entry : reply.erasures()) {
      counts.push_back(entry.hashes_size());
    }
    return counts;
  }

  using Counts = std::vector<int>;

  Changes changes_;
  ErasedKeyRecord record_{changes_};
};

TEST_F(ErasedKeyRecordTest, ListsLaterErasuresByNameOrId) {
  ASSERT_TRUE(Add(1, "users", 1, 100).ok());
  ASSERT_TRUE(Add(2, "items", 2, 200).ok());
  ASSERT_TRUE(Add(3, "users", 3, 300).ok());
  EXPECT_EQ(List("users", 100), (Counts{1, 3}));
  EXPECT_EQ(List("users", 101), Counts{3});
  EXPECT_EQ(List("renamed", 0, 2), Counts{2});
  EXPECT_EQ(List("other", 0), Counts{});
}

TEST_F(ErasedKeyRecordTest, ARepeatedEntryNeverGetsAnEarlierDate) {
  ASSERT_TRUE(Add(1, "users", 1, 100).ok());
  ASSERT_TRUE(Add(1, "users", 1, 200).ok());
  ASSERT_TRUE(Add(1, "users", 1, 50).ok());
  EXPECT_EQ(List("users", 0), Counts{1});
  EXPECT_EQ(List("users", 200), Counts{1});
}

TEST_F(ErasedKeyRecordTest, RefusesMalformedEntries) {
  EXPECT_TRUE(absl::IsInvalidArgument(Add(0, "users", 1, 1)));
  EXPECT_TRUE(absl::IsInvalidArgument(Add(1, "users", 0, 1)));
  EXPECT_TRUE(absl::IsInvalidArgument(Add(1, "Users!", 1, 1)));
  EXPECT_TRUE(
      absl::IsInvalidArgument(Add(1, "users", kKeysPerErasureMax + 1, 1)));
  EXPECT_TRUE(changes_.empty());
  EXPECT_TRUE(absl::IsDataLoss(record_.Load("\xff")));
}

TEST_F(ErasedKeyRecordTest, TheOldestEntryLosesItsHashesBeyondTheLimit) {
  ASSERT_TRUE(Add(1, "users", kKeysPerErasureMax, 1).ok());
  for (uint32_t id = 2; id <= kErasedKeysMax / kKeysPerErasureMax; ++id) {
    ASSERT_TRUE(Add(id, "items", kKeysPerErasureMax, id).ok());
  }
  EXPECT_EQ(List("users", 0), Counts{static_cast<int>(kKeysPerErasureMax)});
  ASSERT_TRUE(Add(1000, "items", 1, 1000).ok());
  EXPECT_EQ(List("users", 0), Counts{0});
  EXPECT_THAT(List("items", 0), testing::Each(testing::Gt(0)));
  EXPECT_EQ(List("other", 0), Counts{});
}

TEST_F(ErasedKeyRecordTest, TheOldestEntryCoversAllTablesBeyondTheLimit) {
  ASSERT_TRUE(Add(1, "users", 1, 1).ok());
  for (uint32_t id = 2; id <= kErasuresMax + 1; ++id) {
    ASSERT_TRUE(Add(id, "items", 1, id).ok());
  }
  EXPECT_EQ(List("users", 1), Counts{0});
  EXPECT_EQ(List("items", 0).size(), kErasuresMax);
}

}  // namespace
}  // namespace paramo
