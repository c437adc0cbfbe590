// The runs of erasure logs in a store. erasure_log_test.py covers a cluster's.
#include <array>
#include <filesystem>
#include <memory>
#include <string>
#include <vector>

#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "common/snapshot/erasures/collector.h"
#include "gtest/gtest.h"

namespace paramo {
namespace {

class CollectorTest : public testing::Test {
 protected:
  using Keys = std::vector<uint64_t>;
  static constexpr uint64_t kSalt = 77;
  static constexpr char kLog[] = "users.erased-keys";

  CollectorTest() { std::filesystem::create_directories(root_ + "/copy"); }
  ~CollectorTest() override { std::filesystem::remove_all(root_); }

  static erasure::Run MakeRun(erasure::Erasure erasure, Keys keys,
                              uint64_t cluster = kSalt) {
    for (uint64_t& key : keys) key = erasure::HashKey(cluster, key);
    return erasure::Run::Of(cluster, erasure, keys);
  }

  static std::string KeyOf(const erasure::Run& run) {
    return absl::StrCat("erased/", kLog, "/", run.header.name().ToString());
  }

  void Put(const erasure::Run& run) {
    ASSERT_TRUE(store_->Put(KeyOf(run), EncodeRun(run)).ok());
  }

  // Returns the keys below 10 that the collector has afterwards.
  Keys Update(erasure::Collector& collector, uint64_t newest = 0) {
    const std::array<erasure::RunSource*, 1> sources = {&runs_};
    EXPECT_TRUE(runs_.Refresh().ok());
    const absl::Status status = collector.Update(sources, newest);
    EXPECT_TRUE(status.ok() || absl::IsFailedPrecondition(status)) << status;
    is_whole_ = status.ok() && collector.gap().ok();
    Keys keys;
    for (uint64_t key = 0; key < 10; ++key) {
      if (collector.keys().Contains(key)) keys.push_back(key);
    }
    return keys;
  }

  Keys Collect(erasure::LogPosition position, uint64_t newest = 0) {
    position.log = kLog;
    erasure::Collector collector(position);
    return Update(collector, newest);
  }

  const std::string root_ =
      absl::StrCat(testing::TempDir(), "erasures-", MakeRandomId());
  const std::unique_ptr<BlobStore> store_ = OpenBlobStore(root_).value();
  erasure::StoreRuns runs_{*store_};
  bool is_whole_ = false;
};

TEST_F(CollectorTest, CollectsOnlyTheErasuresAfterTheMark) {
  Put(MergeRuns(MakeRun({50, 0}, {1}), MakeRun({20, 50}, {2})));
  Put(MakeRun({30, 20}, {3}));
  EXPECT_EQ(Collect({}), (Keys{1, 2, 3}));
  EXPECT_EQ(Collect({"", {50}}), (Keys{2, 3}));
  EXPECT_EQ(Collect({"", {20}}), Keys{3});
  EXPECT_EQ(Collect({"", {30}}), Keys{});
  EXPECT_TRUE(is_whole_);
}

TEST_F(CollectorTest, ARepeatedKeyKeepsOneEntryWithItsLastErasure) {
  const erasure::Run run =
      MergeRuns(MakeRun({1, 0}, {4, 5, 4}), MakeRun({2, 1}, {5, 6}));
  EXPECT_EQ(run.header.keys, 3);
  Put(run);
  EXPECT_EQ(Collect({"", {1}}), (Keys{5, 6}));
}

// A cluster that returns to older volumes continues its log from there.
TEST_F(CollectorTest, AMarkSaysNothingAboutAnotherBranch) {
  Put(MakeRun({1, 0}, {1}));
  Put(MergeRuns(MakeRun({2, 1}, {2}), MakeRun({3, 2}, {3})));
  Put(MakeRun({4, 1}, {4}));
  EXPECT_EQ(Collect({"", {3}}), Keys{4});
  EXPECT_EQ(Collect({"", {4}}), (Keys{2, 3}));
}

TEST_F(CollectorTest, OnlyTheErasuresOfTheLastReleaseHaveDates) {
  Put(MergeRuns(MakeRun({1, 0, 100}, {1}), MakeRun({2, 1}, {2})));
  EXPECT_EQ(Collect({"", {}, 100}), (Keys{1, 2}));
  EXPECT_EQ(Collect({"", {}, INT64_MAX}), Keys{2});
}

TEST_F(CollectorTest, CanIgnoreOtherClusters) {
  Put(MakeRun({1, 0}, {1}));
  Put(MakeRun({2, 0}, {2}, /*cluster=*/5));
  EXPECT_EQ(Collect({}), (Keys{1, 2}));
  EXPECT_EQ(Collect({"", {}, 0, kSalt}), Keys{1});
}

TEST_F(CollectorTest, AMissingErasureAfterTheMarkIsAGap) {
  Put(MakeRun({3, 2}, {3}));
  EXPECT_EQ(Collect({"", {1}}), Keys{3});
  EXPECT_FALSE(is_whole_);
  Collect({"", {2}});
  EXPECT_TRUE(is_whole_);
  Collect({"", {2}}, /*newest=*/4);
  EXPECT_FALSE(is_whole_);
}

TEST_F(CollectorTest, EveryDamagedByteIsAGap) {
  const erasure::Run run = MakeRun({1, 0}, {1, 2});
  const std::string intact = EncodeRun(run);
  for (size_t i = 0; i < 2 * intact.size(); ++i) {
    std::string bytes = intact.substr(0, i % intact.size());
    if (i >= intact.size()) {
      bytes = intact;
      bytes[i - intact.size()] ^= 1;
    }
    ASSERT_TRUE(store_->Put(KeyOf(run), bytes).ok());
    EXPECT_EQ(Collect({}), Keys{}) << i;
    EXPECT_FALSE(is_whole_) << i;
    ASSERT_TRUE(store_->Delete(KeyOf(run)).ok());
  }
}

TEST_F(CollectorTest, KeepsItsKeysWhenRunsDisappear) {
  erasure::Collector collector({.log = kLog});
  const erasure::Run first = MakeRun({1, 0}, {1});
  Put(first);
  EXPECT_EQ(Update(collector), Keys{1});
  ASSERT_TRUE(store_->Delete(KeyOf(first)).ok());
  Put(MakeRun({2, 1}, {2}));
  EXPECT_EQ(Update(collector), (Keys{1, 2}));
  EXPECT_TRUE(is_whole_);
}

TEST_F(CollectorTest, ACopyDeletesOnlyTheRunsThatAMergeHasReplaced) {
  const erasure::Run first = MakeRun({1, 0}, {1});
  const erasure::Run other_branch = MakeRun({3, 1}, {3});
  const erasure::Run merged = MergeRuns(first, MakeRun({2, 1}, {2}));
  const auto copy = OpenBlobStore(root_ + "/copy").value();
  for (const erasure::Run& run : {first, other_branch}) {
    ASSERT_TRUE(copy->Put(KeyOf(run), EncodeRun(run)).ok());
  }
  Put(merged);
  ASSERT_TRUE(erasure::StoreRuns(*copy).CopyFrom(runs_, kLog).ok());
  const std::vector<BlobInfo> blobs = copy->List("erased").value();
  ASSERT_EQ(blobs.size(), 2);
  EXPECT_EQ(copy->Get(blobs[0].key, 1000).value(), EncodeRun(merged));
  EXPECT_EQ(blobs[1].key, KeyOf(other_branch));
}

}  // namespace
}  // namespace paramo
