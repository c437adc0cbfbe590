// PowerSGD's state after a failed call. tests/python has the arithmetic.
#include <cmath>
#include <vector>

#include "gtest/gtest.h"
#include "paramo/compression.h"

namespace paramo {
namespace {

// A single rank whose n-th all-reduce fails; 0 means none.
class FailingRank final : public Collective {
 public:
  explicit FailingRank(int n) : left_(n) {}
  uint32_t rank() const override { return 0; }
  uint32_t size() const override { return 1; }
  Status AllReduce(ConstElements, Elements, ReduceOp) override {
    return --left_ == 0 ? Status(Code::kAborted, "a peer left") : Status();
  }
  Status ReduceScatter(ConstElements, Elements, ReduceOp) override {
    return {};
  }
  Status AllGather(ConstElements, Elements) override { return {}; }
  Status Broadcast(Elements, uint32_t) override { return {}; }
  Status Send(ConstElements, uint32_t) override { return {}; }
  Status Receive(Elements, uint32_t) override { return {}; }
  void Abort() override {}

 private:
  int left_;
};

// The residual at step 1, after one attempt at step 0 for each failure point.
std::vector<float> ResidualAfter(const std::vector<int>& failures) {
  std::vector<float> gradient(64);
  for (size_t i = 0; i < gradient.size(); ++i) gradient[i] = std::sin(i * i);
  const auto reducer = *CompressedAllReduce::Create("powersgd:1", {{8, 8}});
  for (const int failure : failures) {
    FailingRank group(failure);
    std::vector<float> result = gradient;
    EXPECT_EQ(reducer->Sum(group, result, /*step=*/0).ok(), failure == 0);
    EXPECT_EQ(result == gradient, failure != 0);
  }
  const auto residual = reducer->StateAt(1).first(gradient.size());
  return {residual.begin(), residual.end()};
}

TEST(PowerSgdTest, RepeatedStepCountsOnce) {
  EXPECT_NE(ResidualAfter({0}), ResidualAfter({}));
  EXPECT_EQ(ResidualAfter({1, 2, 0, 0}), ResidualAfter({0}));
}

TEST(PowerSgdTest, StepThatOnlyAPeerCompletedCounts) {
  EXPECT_EQ(ResidualAfter({2}), ResidualAfter({0}));
}

TEST(PowerSgdTest, StepThatNoRankCanCompleteDoesNotCount) {
  EXPECT_EQ(ResidualAfter({1}), ResidualAfter({}));
}

}  // namespace
}  // namespace paramo
