#include "paramo/batch_feed.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <map>
#include <mutex>
#include <utility>
#include <vector>

namespace paramo {
namespace {

using State = BatchFeed::State;
using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::Pair;

constexpr std::chrono::seconds kPatience{20};

// A bsp job of 10 batches in data shards of 3, 3, 3 and 1.
class BatchFeedTest : public ::testing::Test {
 protected:
  BatchFeed::Options Options() {
    BatchFeed::Options options;
    options.spec.examples = 40;
    options.spec.batch = 4;
    options.spec.batches_per_data_shard = 3;
    options.lease = [this](auto held, uint32_t, uint64_t) {
      const std::scoped_lock lock(mu_);
      Result<DataLeases> response = response_;
      if (!response.ok()) return response;
      for (const DataPosition& one : held) reported_[one.data_shard] = one;
      response_->leases.clear();
      return response;
    };
    return options;
  }
  void Respond(Result<DataLeases> response) {
    const std::scoped_lock lock(mu_);
    response_ = std::move(response);
  }
  DataPosition Reported(uint64_t data_shard) {
    const std::scoped_lock lock(mu_);
    return reported_[data_shard];
  }

 private:
  std::mutex mu_;
  Result<DataLeases> response_ = DataLeases();
  std::map<uint64_t, DataPosition> reported_;
};

TEST_F(BatchFeedTest, ReturnsBatchesFromTheLeasedPositionThenEnds) {
  Respond(DataLeases{.leases = {{0, 3}, {1, 1}, {3, 0}}, .exhausted = true});
  BatchFeed feed(Options());
  std::vector<std::pair<uint64_t, uint32_t>> batches;
  for (uint64_t clock = 0; clock < 3; ++clock) {
    const BatchFeed::Item item = *feed.Next(clock, kPatience);
    EXPECT_EQ(item.following.has_value(), clock < 2);
    batches.emplace_back(item.batch.data_shard, item.batch.batch);
  }
  EXPECT_THAT(batches, ElementsAre(Pair(1, 1), Pair(1, 2), Pair(3, 0)));
  for (int i = 0; i < 3; ++i) {
    EXPECT_EQ(feed.Next(3, kPatience)->state, State::kUnfinished);
    feed.FinishBatch();
  }
  EXPECT_EQ(feed.Next(3, kPatience)->state, State::kEnd);
  for (const uint64_t shard : {0, 1, 3}) EXPECT_TRUE(Reported(shard).finished);
}

TEST_F(BatchFeedTest, ReportsTheStepBeforeItEndsAndThePositionOnClose) {
  Respond(DataLeases{.leases = {{0, 0}}});
  BatchFeed feed(Options());
  ASSERT_EQ(feed.Next(7, kPatience)->state, State::kBatch);
  feed.BeforeStepEnds(7);
  EXPECT_EQ(Reported(0).end_clock, 10U);  // steps 7, 8 and 9
  feed.FinishBatch();
  feed.Close();
  EXPECT_EQ(Reported(0).batches_done, 1U);
  EXPECT_EQ(feed.Next(8, kPatience).status().code(), Code::kFailedPrecondition);
}

TEST_F(BatchFeedTest, SkipsToThePeersClockAndTakesDataThatComesBack) {
  Respond(DataLeases{.leases = {}, .clock = 5});
  BatchFeed feed(Options());
  EXPECT_EQ(feed.Next(2, kPatience)->skip_to, 5U);
  EXPECT_EQ(feed.Next(5, {})->state, State::kNotYet);
  Respond(DataLeases{.leases = {{2, 1}}});
  EXPECT_EQ(feed.Next(5, kPatience)->batch.data_shard, 2U);
}

TEST_F(BatchFeedTest, ContinuesOnLeasedDataWithoutTheCoordinator) {
  Respond(DataLeases{.leases = {{0, 0}, {1, 0}}});
  BatchFeed feed(Options());
  for (uint64_t clock = 0; clock < 6; ++clock) {
    ASSERT_EQ(feed.Next(clock, kPatience)->state, State::kBatch);
    Respond(Status(Code::kUnavailable, "no coordinator"));
    feed.BeforeStepEnds(clock);
    feed.FinishBatch();
  }
  Respond(DataLeases{.leases = {}, .exhausted = true});
  EXPECT_EQ(feed.Next(6, kPatience)->state, State::kEnd);
  EXPECT_TRUE(Reported(1).finished);
}

TEST_F(BatchFeedTest, ReturnsAFinalErrorOfTheCoordinator) {
  Respond(Status(Code::kNotFound, "no longer a member"));
  BatchFeed feed(Options());
  EXPECT_EQ(feed.Next(0, kPatience).status().code(), Code::kNotFound);
}

TEST_F(BatchFeedTest, RejectsLeasesThatTheJobDoesNotHave) {
  for (const DataPosition bad : {DataPosition{4, 0}, DataPosition{3, 2}}) {
    Respond(DataLeases{.leases = {bad}});
    BatchFeed feed(Options());
    EXPECT_THAT(feed.Next(0, kPatience).status().message(),
                HasSubstr("does not have"));
  }
}

}  // namespace
}  // namespace paramo
