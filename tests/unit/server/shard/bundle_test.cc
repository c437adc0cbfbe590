// Sections with several tables.
#include "common/wire/bundle.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cmath>

#include "tests/unit/server/shard/shard_harness.h"

namespace paramo {
namespace {

using ::testing::Each;
using ::testing::ElementsAre;
using ::testing::FieldsAre;
using ::testing::IsEmpty;
using Code = absl::StatusCode;

constexpr TableId kOtherTable = 2;
constexpr auto kInvalid = static_cast<uint32_t>(Code::kInvalidArgument);
constexpr auto kNonFinite = static_cast<uint32_t>(wire::Reason::kNonFinite);

Key KeyOf(TableId table) {
  Key key = 0;
  while (ShardOf(table, key, kShardCount) != 2) ++key;
  return key;
}

// The key block of a bundle with one key of each table.
std::vector<Key> KeyBlock(const std::vector<TableId>& tables, bool is_push) {
  std::vector<Key> words(wire::DirectoryBytes(tables.size()) / sizeof(Key));
  words[0] = tables.size();
  for (size_t i = 0; i < tables.size(); ++i) {
    const wire::BundleEntry entry{.table = tables[i],
                                  .table_version = 1,
                                  .keys = 1,
                                  .value_bytes = is_push ? 4 * kDim : 0};
    std::memcpy(&words[wire::DirectoryBytes(i) / sizeof(Key)], &entry,
                sizeof(entry));
  }
  for (const TableId table : tables) words.push_back(KeyOf(table));
  return words;
}

class BundleTest : public ::testing::Test {
 protected:
  explicit BundleTest(SyncKind sync = SyncKind::kAsync) : h_(sync) {
    v1::Table other;
    other.set_id(kOtherTable);
    other.set_version(1);
    other.mutable_spec()->set_name("other");
    other.mutable_spec()->set_dim(kDim);
    other.mutable_spec()->mutable_rule()->set_name("sgd");
    (*other.mutable_spec()->mutable_rule()->mutable_params())["lr"] = 1;
    h_.view().tables[kOtherTable] = *MakeTableConfig(other);
    h_.Apply();
  }

  wire::SectionHeader Header(SeqNo seq, uint32_t flags = 0) {
    wire::SectionHeader header = h_.Header();
    header.table = header.table_version = 0;
    header.codec = wire::kBundleCodec;
    header.session = seq == 0 ? kNoSession : 5;
    header.session_epoch = 1;
    header.seq = seq;
    header.flags = flags;
    return header;
  }
  auto Push(SeqNo seq, float first, float second, uint32_t flags = 0,
            const std::vector<TableId>& tables = {kTable, kOtherTable}) {
    return h_.Push(Header(seq, flags), KeyBlock(tables, true),
                   {first, first, first, second, second, second}, /*piece=*/7);
  }
  // The first value of both rows.
  std::vector<float> Values() {
    const auto pull =
        h_.Pull(Header(0), KeyBlock({kTable, kOtherTable}, false));
    EXPECT_EQ(pull->code(), Code::kOk) << pull->reply.message;
    return {pull->rows_out[0], pull->rows_out[kDim]};
  }

  ShardHarness h_;
};

TEST_F(BundleTest, Rule2_11_IsOneRecordAndOneSequenceNumber) {
  const size_t records = h_.port().log().size();
  EXPECT_EQ(Push(1, 1, 10)->outcome(), wire::Outcome::kApplied);
  EXPECT_EQ(h_.port().log().size(), records + 1);
  EXPECT_EQ(Push(1, 1, 10)->outcome(), wire::Outcome::kApplied);  // a retry
  EXPECT_THAT(Push(2, 2, 20)->reply.parts, IsEmpty());
  EXPECT_THAT(Values(), ElementsAre(-3, -30));
}

TEST_F(BundleTest, Rule2_11_ARejectedTableLeavesTheOthersAndIsRemembered) {
  h_.Flush();
  const auto expect_rejection = [this] {
    const auto push = Push(1, NAN, 10);
    EXPECT_EQ(push->code(), Code::kOk);
    EXPECT_THAT(push->reply.parts,
                ElementsAre(FieldsAre(0, kInvalid, kNonFinite,
                                      ::testing::Not(IsEmpty()))));
  };
  expect_rejection();
  EXPECT_THAT(Values(), ElementsAre(0, -10));
  expect_rejection();  // a retry
  h_.Kill();           // from the log
  expect_rejection();
  EXPECT_THAT(Values(), ElementsAre(0, -10));
  h_.Restart();  // from the stored state
  expect_rejection();
}

TEST_F(BundleTest, AnUnknownTableIsRejectedAlone) {
  const auto push = Push(1, 1, 10, 0, {kTable, 77});
  ASSERT_EQ(push->reply.parts.size(), 1U);
  EXPECT_EQ(push->reply.parts[0].index, 1U);
  EXPECT_EQ(static_cast<Code>(push->reply.parts[0].code), Code::kNotFound);
  EXPECT_THAT(Values(), ElementsAre(-1, 0));
  const auto pull = h_.Pull(Header(0), KeyBlock({kTable, 77}, false));
  EXPECT_EQ(pull->code(), Code::kNotFound);
  ASSERT_EQ(pull->reply.parts.size(), 1U);
  EXPECT_EQ(pull->reply.parts[0].index, 1U);
}

TEST_F(BundleTest, ATableThatHasNotArrivedDelaysTheWholeBundle) {
  EXPECT_EQ(Push(1, 1, 10, 0, {kTable, 100})->code(), Code::kAborted);
  EXPECT_THAT(Values(), Each(0));
  EXPECT_EQ(Push(1, 1, 10)->code(), Code::kOk);
}

TEST_F(BundleTest, Rule2_11_ATableTwiceIsRejectedAndConsumesTheNumber) {
  const auto push = Push(1, 1, 10, 0, {kTable, kTable});
  EXPECT_EQ(push->reason(), wire::Reason::kMalformed);
  EXPECT_THAT(push->reply.message, ::testing::HasSubstr("table 1 twice"));
  EXPECT_EQ(Push(2, 1, 10)->code(), Code::kOk);
  EXPECT_THAT(Values(), ElementsAre(-1, -10));
}

TEST_F(BundleTest, ADirectoryThatDoesNotFitIsRejected) {
  for (size_t word = 0; word < 7; ++word) {
    if (word % 3 == 1) continue;  // a table's id and version
    std::vector<Key> keys = KeyBlock({kTable, kOtherTable}, true);
    keys[word] += uint64_t{1} << 40;
    EXPECT_EQ(h_.Push(Header(0), keys, std::vector<float>(6, 1))->reason(),
              wire::Reason::kMalformed)
        << word;
  }
  EXPECT_THAT(Values(), Each(0));
}

class BundleRoundTest : public BundleTest {
 protected:
  BundleRoundTest() : BundleTest(SyncKind::kBsp) { h_.Join(0, 5); }
};

TEST_F(BundleRoundTest, EndsAStepForAllItsTables) {
  EXPECT_EQ(Push(1, 1, 10)->outcome(), wire::Outcome::kAccumulated);
  EXPECT_THAT(Values(), Each(0));
  Push(2, 2, 20, wire::kFlagEndOfClock);
  EXPECT_THAT(Values(), ElementsAre(-3, -30));
}

}  // namespace
}  // namespace paramo
