// Requests and records that need more evicted rows than the budgets allow.
#include <gmock/gmock.h>

#include <atomic>
#include <memory>
#include <optional>
#include <vector>

#include "server/table/memory/row_memory.h"
#include "tests/unit/server/shard/shard_harness.h"

namespace paramo {
namespace {

using ::testing::Each;
using ::testing::HasSubstr;
using wire::Outcome;
using Sent = std::unique_ptr<ShardHarness::Sent>;

constexpr uint64_t kCapacity = uint64_t{1} << 20;
// 100,000 rows x 48 B = 4.8 MB: two fetches, and 4.6 times the capacity.
constexpr size_t kManyRows = 100'000;

class LargeRequestTest : public ::testing::Test {
 protected:
  explicit LargeRequestTest(SyncKind sync = SyncKind::kAsync) : h_(sync) {
    Start(h_);
  }

  // The table may keep one row in memory.
  void Start(ShardHarness& h) {
    h.SetRowMemory(&memory_);
    h.MakeShard();
    h.SetTable([](v1::TableSpec& spec) {
      spec.set_memory_budget(uint64_t{48} * kShardCount);
    });
    h.Apply();
  }
  static Sent Push(ShardHarness& h, const std::vector<Key>& keys) {
    return h.Push(h.Header(), keys,
                  std::vector<float>(keys.size() * paramo::kDim, 1));
  }
  static void Store(ShardHarness& h) {
    while (!h.FlushSome(kManyRows).empty()) {
    }
  }
  // Every value is -1.
  static void MakeCold(ShardHarness& h, const std::vector<Key>& keys) {
    ASSERT_EQ(Push(h, keys)->outcome(), Outcome::kApplied);
    Store(h);
    ASSERT_LE(h.shard().Report().resident_rows, 1U);
  }
  static void Tick(ShardHarness& h) {
    h.shard().Post(
        [&h] { h.shard().WithReplica([](Replica&, absl::Duration) {}); });
  }

  RowMemory memory_{kCapacity};
  std::atomic<bool> granted_{false};
  ShardHarness h_;
  const std::vector<Key> many_ = KeysOf(2, kManyRows);
  const std::vector<Key> few_ = KeysOf(2, 10);
};

TEST_F(LargeRequestTest, APushLoadsItsRowsInPiecesAndReadsEachOnce) {
  MakeCold(h_, many_);
  EXPECT_EQ(Push(h_, many_)->outcome(), Outcome::kApplied);
  EXPECT_EQ(h_.port().fetches(), 2);
  EXPECT_LE(h_.counters().rows_fetched.Value(), kManyRows);
  Store(h_);
  EXPECT_THAT(h_.Pull(h_.Header(), many_)->rows_out, Each(-2));
  EXPECT_LE(memory_.used(), kCapacity + kCapacity / 8);
}

TEST_F(LargeRequestTest, ADeleteRemovesAllOfItsRows) {
  MakeCold(h_, many_);
  wire::SectionHeader header = h_.Header();
  header.codec = wire::Form::kDelete;
  EXPECT_EQ(h_.Push(header, many_, {})->outcome(), Outcome::kApplied);
  EXPECT_EQ(h_.shard().Report().rows, 0U);
}

TEST_F(LargeRequestTest, RowsThatAnotherRequestPinsRefuseNoPush) {
  MakeCold(h_, many_);
  h_.port().Hold();
  const Sent large = Push(h_, many_);
  const Sent small = Push(h_, few_);
  EXPECT_EQ(large->times_done + small->times_done, 0);
  h_.port().Go();
  Store(h_);
  EXPECT_EQ(large->outcome(), Outcome::kApplied);
  EXPECT_EQ(small->outcome(), Outcome::kApplied);
}

TEST_F(LargeRequestTest, TwoShardsLoadTheirRowsInTurn) {
  ShardHarness other;
  Start(other);
  MakeCold(h_, many_);
  MakeCold(other, many_);
  h_.port().HoldFetches();
  const Sent first = Push(h_, many_);
  const Sent second = Push(other, many_);
  Tick(other);
  EXPECT_EQ(other.port().fetches(), 0);
  h_.port().GoFetches();
  EXPECT_EQ(first->outcome(), Outcome::kApplied);

  // The second record waits until the rows of the first have been stored.
  Tick(other);
  EXPECT_EQ(second->times_done, 0);
  Store(h_);
  Tick(other);
  EXPECT_EQ(second->outcome(), Outcome::kApplied);
}

TEST_F(LargeRequestTest, APushThatWaitsForItsCommitDelaysNoPull) {
  MakeCold(h_, few_);
  const LoadGate::Ticket push(memory_.push_gate(), kCapacity, granted_);
  EXPECT_THAT(h_.Pull(h_.Header(), few_)->rows_out, Each(-1));
}

TEST_F(LargeRequestTest, ARequestThatTimesOutInTheQueueSaysWhyAndLeavesIt) {
  MakeCold(h_, few_);
  std::optional<LoadGate::Ticket> other;
  other.emplace(memory_.read_gate(), kCapacity, granted_);
  const Sent late = h_.Pull(h_.Header(), few_, absl::Seconds(1));
  const Sent patient = h_.Pull(h_.Header(), few_);
  h_.Expire(absl::Seconds(2));
  EXPECT_EQ(late->code(), absl::StatusCode::kDeadlineExceeded);
  EXPECT_THAT(late->reply.message, HasSubstr("more memory"));
  other.reset();
  Tick(h_);
  EXPECT_THAT(patient->rows_out, Each(-1));
}

TEST_F(LargeRequestTest, ARecordFromTheLogWaitsForItsTurn) {
  MakeCold(h_, many_);
  Push(h_, many_);
  std::optional<LoadGate::Ticket> other;
  other.emplace(memory_.read_gate(), kCapacity, granted_);
  h_.Kill();
  EXPECT_FALSE(h_.shard().serving());
  other.reset();
  Tick(h_);
  EXPECT_THAT(h_.Pull(h_.Header(), many_)->rows_out, Each(-2));
}

TEST_F(LargeRequestTest, ExistingKeysArePushedWhenOverheadExceedsTheCapacity) {
  MakeCold(h_, few_);
  RowMemory::Account first_blocks(memory_);
  first_blocks.Set({.overhead = 3 * kCapacity});
  for (int i = 0; i < 3; ++i) {
    EXPECT_EQ(Push(h_, few_)->outcome(), Outcome::kApplied);
  }
  EXPECT_THAT(h_.Pull(h_.Header(), few_)->rows_out, Each(-4));
}

TEST(LargeRequest, MoreRowsThanAServerLoadsAreRefusedAtOnce) {
  constexpr uint32_t kWideDim = 65536;
  const std::vector<Key> keys = KeysOf(2, 132);  // x 256 KiB = 33 MiB
  RowMemory memory(kCapacity);
  ShardHarness h;
  h.SetRowMemory(&memory);
  h.MakeShard();
  h.SetTable([](v1::TableSpec& spec) { spec.set_dim(kWideDim); });
  h.Apply();
  for (const Key key : keys) {
    h.Push(h.Header(), {key}, std::vector<float>(kWideDim, 1));
    h.Flush();
  }
  const int fetches = h.port().fetches();
  wire::SectionHeader header = h.Header();
  header.codec = wire::Form::kDelete;
  const Sent refused = h.Push(header, keys, {});
  EXPECT_EQ(refused->reason(), wire::Reason::kTooLarge);
  EXPECT_THAT(refused->reply.message, HasSubstr("fewer keys"));
  EXPECT_EQ(h.port().fetches(), fetches);
  EXPECT_EQ(h.shard().Report().rows, keys.size());
}

class LargeRoundTest : public LargeRequestTest {
 protected:
  LargeRoundTest() : LargeRequestTest(SyncKind::kBsp) {}
};

TEST_F(LargeRoundTest, ARoundClosesWithAllOfItsRows) {
  MakeCold(h_, many_);
  h_.Join(0, 100);
  h_.Join(1, 101);
  wire::SectionHeader header = h_.Header();
  header.session_epoch = 1;
  header.seq = 1;
  header.flags = wire::kFlagEndOfClock;
  for (const SessionId session : {100, 101}) {
    header.session = session;
    h_.Push(header, many_, std::vector<float>(kManyRows * paramo::kDim, 2));
  }
  EXPECT_EQ(h_.counters().rounds.Value(), 1U);
  EXPECT_THAT(h_.Pull(h_.Header(), many_)->rows_out, Each(-3));
}

TEST(UnusedGates, DoNotKeepNewSessionsOut) {
  ShardHarness h;
  h.Apply();
  wire::SectionHeader header = h.Header();
  header.session_epoch = 1;
  header.seq = 1;
  header.table_version = 2;  // refused, and to be sent again
  const std::vector<Key> keys = KeysOf(2, 1);
  for (size_t i = 1; i <= kSessionsPerShardMax + kSessionsExpiredAtOnce; ++i) {
    header.session = i;
    ASSERT_EQ(h.Push(header, keys, {1, 1, 1})->code(),
              absl::StatusCode::kAborted);
  }
  ++header.session;
  header.table_version = 1;
  EXPECT_EQ(h.Push(header, keys, {1, 1, 1})->outcome(), Outcome::kApplied);
}

}  // namespace
}  // namespace paramo
