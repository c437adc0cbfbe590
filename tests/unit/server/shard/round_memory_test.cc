// Rounds that memory has no room for.
#include "server/shard/rounds/round_memory.h"

#include <gmock/gmock.h>

#include "common/base/random.h"
#include "tests/unit/server/shard/shard_harness.h"
#include "tests/unit/server/store/store_test_util.h"

namespace paramo {
namespace {

using ::testing::Each;
using ::testing::HasSubstr;
using wire::Reason;

constexpr size_t kBudget = 20'000;

class RoundMemoryTest : public ::testing::Test {
 protected:
  RoundMemoryTest() {
    h_.SetRoundMemory(&memory_);
    h_.MakeShard();
    h_.Join(0, 100);
    h_.Join(1, 101);
  }
  wire::SectionHeader Step(const ShardHarness& h, SessionId session, SeqNo seq,
                           bool last) const {
    wire::SectionHeader header = h.Header();
    header.session = session;
    header.session_epoch = 1;
    header.seq = seq;
    header.flags = last ? wire::kFlagEndOfClock : 0;
    return header;
  }

  TempDir dir_;
  std::unique_ptr<RoundFile> file_ =
      *RoundFile::Open(dir_.path(), RoundFile::kChunkBytes);
  Budget held_{kBudget};
  RoundMemory memory_{held_, file_.get()};
  ShardHarness h_{SyncKind::kBsp};
  std::vector<Key> keys_ = KeysOf(2, 50);
};

TEST_F(RoundMemoryTest, Rule5_4_BeyondHalfTheBudgetARoundIsInAFile) {
  ShardHarness twin(SyncKind::kBsp);  // in memory
  twin.Join(0, 100);
  twin.Join(1, 101);
  BitGen gen(7);
  const int pushes = 30;  // of 1,000 bytes each, from each worker
  for (SeqNo seq = 1; seq <= pushes; ++seq) {
    for (const SessionId session : {101, 100}) {
      std::vector<float> grads(keys_.size() * kDim);
      for (float& grad : grads) grad = static_cast<float>(gen.Uniform() - 0.5);
      const bool last = seq == pushes;
      const auto push = h_.Push(Step(h_, session, seq, last), keys_, grads);
      ASSERT_EQ(push->code(), absl::StatusCode::kOk) << push->reply.message;
      twin.Push(Step(twin, session, seq, last), keys_, grads);
    }
    EXPECT_LE(held_.held(), kBudget / 2 + 2000);
    if (seq == pushes / 2) h_.Restart();
  }
  EXPECT_EQ(h_.counters().rounds.Value(), 1u);
  for (const Key key : keys_) EXPECT_EQ(h_.Row(key), twin.Row(key));
  EXPECT_EQ(held_.held(), 0u);
  EXPECT_TRUE(file_->Allocate(RoundFile::kChunkBytes)) << "it is held still";
}

TEST_F(RoundMemoryTest, PushesBehindACutLeaveRoomForThoseBeforeIt) {
  const auto limits = std::make_shared<CutLimits>();
  limits->colours[200] = 0;
  h_.shard().Post([&] { h_.shard().SetHold(limits); });
  const auto push = [&](SessionId session) {
    return h_.Push(Step(h_, session, 1, false), {keys_[0]}, {1, 1, 1});
  };
  const auto queued = push(201);
  BudgetCharge others;
  ASSERT_TRUE(held_.TryCharge(kBudget / 5 * 4, others));
  const auto refused = push(202);
  EXPECT_EQ(refused->reason(), Reason::kOverloaded);
  EXPECT_EQ(push(200)->outcome(), wire::Outcome::kApplied);
  EXPECT_FALSE(queued->done());
  h_.shard().Post([&] { h_.shard().SetHold(nullptr); });
  EXPECT_EQ(push(202)->outcome(), wire::Outcome::kApplied);
  EXPECT_THAT(h_.Row(keys_[0]), Each(-3));
}

TEST_F(RoundMemoryTest, WhatFindsNoRoomIsRefusedAndNamesTheWayOut) {
  BudgetCharge requests;
  ASSERT_TRUE(held_.TryCharge(kBudget / 2 + 1, requests));
  auto others = file_->Allocate(RoundFile::kChunkBytes);
  const std::vector<float> ones(keys_.size() * kDim, 1);
  const auto refused = h_.Push(Step(h_, 100, 1, true), keys_, ones);
  EXPECT_EQ(refused->code(), absl::StatusCode::kResourceExhausted);
  EXPECT_EQ(refused->reason(), Reason::kOverloaded);
  EXPECT_THAT(refused->reply.message, HasSubstr("--spill-bytes"));
  others.reset();  // a round has closed
  EXPECT_EQ(h_.Push(Step(h_, 100, 1, true), keys_, ones)->code(),
            absl::StatusCode::kOk);
  h_.Push(Step(h_, 101, 1, true), keys_, ones);
  EXPECT_THAT(h_.Row(keys_[0]), Each(-1));
}

TEST_F(RoundMemoryTest, AnOpenRoundThatNeverFindsRoomIsRefusedAsTooLarge) {
  BudgetCharge rounds;
  ASSERT_TRUE(held_.TryCharge(kBudget / 2 + 1, rounds));
  const auto spilled = file_->Allocate(RoundFile::kChunkBytes);
  const std::vector<float> ones(keys_.size() * kDim, 1);
  wire::SectionHeader open = Step(h_, 100, 1, true);
  wire::SectionHeader later = Step(h_, 101, 1, true);
  later.clock = 1;
  EXPECT_EQ(h_.Push(open, keys_, ones)->reason(), Reason::kOverloaded);
  h_.clock().Advance(absl::Seconds(20));
  EXPECT_EQ(h_.Push(open, keys_, ones)->reason(), Reason::kTooLarge);
  EXPECT_EQ(h_.Push(later, keys_, ones)->reason(), Reason::kOverloaded);
}

TEST_F(RoundMemoryTest, DamageOnTheDiskIsFoundBeforeTheRoundCloses) {
  BudgetCharge requests;
  ASSERT_TRUE(held_.TryCharge(kBudget, requests));
  const std::vector<float> row = {1, 2, 3};
  auto data = std::make_shared<RequestData>();
  data->keys = {5};
  data->rows = {row.data()};
  Contribution part;
  part.parts.push_back({.keys = data->keys,
                        .rows = data->rows,
                        .row_bytes = sizeof(float) * kDim});
  part.data = data;
  memory_.Keep(part);
  ASSERT_NE(part.parts[0].rows[0], row.data());
  auto* moved = const_cast<float*>(part.parts[0].rows[0]);
  RoundBuffer rounds;
  rounds.Add(/*clock=*/4, /*worker=*/1, std::move(part));
  EXPECT_TRUE(RoundMemory::Check(rounds, 4).ok());
  moved[1] = 2.5f;
  EXPECT_TRUE(absl::IsDataLoss(RoundMemory::Check(rounds, 4)));
}

}  // namespace
}  // namespace paramo
