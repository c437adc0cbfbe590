#include "common/transport/client/state_delta.h"

#include <gtest/gtest.h>

#include <random>

#include "paramo/v1/cluster.pb.h"

namespace paramo {
namespace {

class StateDeltaTest : public ::testing::Test {
 protected:
  StateDeltaTest() {
    state_.add_jobs()->set_name("job");
    for (uint32_t i = 0; i < 500; ++i) {
      state_.add_shards()->set_id(i);
      state_.mutable_jobs(0)->add_members()->set_worker(i);
    }
    EXPECT_TRUE(decoder_.Decode(Change(), seen_));
  }
  std::string Change() {
    state_.set_version(state_.version() + 1);
    const auto index = static_cast<int>(random_() % 500);
    state_.mutable_shards(index)->set_epoch(random_());
    state_.mutable_jobs(0)->mutable_members(index)->set_left_clock(random_());
    if (random_() % 2 == 0) state_.add_servers()->set_incarnation(random_());
    return encoder_.Add(state_);
  }

  std::mt19937 random_{1};
  v1::ClusterState state_;
  v1::ClusterState seen_;
  StateEncoder encoder_;
  StateDecoder decoder_;
};

TEST_F(StateDeltaTest, BytesFollowTheChangeAndNotTheState) {
  for (int i = 0; i < 100; ++i) {
    const size_t changes = 1 + random_() % 5;
    for (size_t j = 0; j < changes; ++j) Change();
    const auto delta = encoder_.Between(seen_.version(), state_.version());
    ASSERT_NE(delta, nullptr);
    EXPECT_LT(delta->size(), 128 * changes);
    ASSERT_TRUE(decoder_.Decode(*delta, seen_));
    ASSERT_EQ(seen_.SerializeAsString(), state_.SerializeAsString());
  }
  EXPECT_EQ(encoder_.Between(1, state_.version()), nullptr);
}

TEST_F(StateDeltaTest, VerifiesSkippedDeltasWithTheNextState) {
  for (int i = 0; i < 3; ++i) Change();
  StateDecoder with_gap = decoder_;
  EXPECT_FALSE(with_gap.Skip(*encoder_.Between(2, 3)) &&
               with_gap.Decode(*encoder_.Between(3, 4), seen_));
  ASSERT_TRUE(decoder_.Skip(*encoder_.Between(1, 3)));
  ASSERT_TRUE(decoder_.Decode(*encoder_.Between(3, 4), seen_));
  EXPECT_EQ(seen_.SerializeAsString(), state_.SerializeAsString());
}

TEST_F(StateDeltaTest, RejectsADeltaFromAnotherBase) {
  Change();
  Change();
  EXPECT_FALSE(decoder_.Decode(*encoder_.Between(2, 3), seen_));
  EXPECT_FALSE(StateDecoder().Decode(*encoder_.Between(1, 2), seen_));
}

}  // namespace
}  // namespace paramo
