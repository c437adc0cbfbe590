#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <set>

#include "common/federated/limits.h"
#include "common/federated/model_parts.h"
#include "paramo/v1/federated.pb.h"
#include "server/federated/privacy.h"
#include "server/federated/site_pool.h"
#include "tests/unit/server/federated/memory_updates.h"
#include "worker/federated/site_partition.h"

namespace paramo::federated {
namespace {

auto Near(const std::vector<double>& values) {
  return testing::Pointwise(testing::DoubleNear(1e-6), values);
}

TEST(Reducers, IgnoreAnOutlier) {
  const Updates updates = InMemory(
      {1, 2, 1.1, 1.9, 0.9, 2.1, 1.05, 2.05, 0.95, 1.95, 1.02, 2, 10, -10}, 2);
  EXPECT_THAT(*Median(updates), Near({1.02, 2}));
  EXPECT_THAT(*TrimmedMean(updates, 1), Near({1.024, 1.98}));
  EXPECT_THAT(*MultiKrum(updates, {.byzantine = 1, .select = 4}),
              Near({1.005, 2}));
}

TEST(Reducers, MedianOfAnEvenCountAveragesTheMiddle) {
  EXPECT_THAT(*Median(InMemory({9, 1, 2, 4}, 1)), Near({3}));
}

// From (1, 1), the differences (30, 40) and (0, 2) become (3, 4) and (0, 2).
TEST(Reducers, CentredClippingUsesTheNormOverAllSlabs) {
  EXPECT_THAT(*CentredClipping(InMemory({31, 41, 1, 3}, 2),
                               {.radius = 5, .iterations = 1}, {{1, 1}}),
              Near({2.5, 4}));
}

TEST(ModelParts, MustCoverTheModel) {
  using Part = v1::FederationDefinition::Part;
  const auto parse = [](uint64_t extension, Part::Kind kind, uint64_t size) {
    v1::FederationDefinition definition;
    definition.set_parameters(3);
    definition.set_extension(extension);
    definition.add_parts()->set_size(3);
    definition.add_parts()->set_kind(kind);
    definition.mutable_parts(1)->set_size(size);
    return ModelParts::Parse(definition);
  };
  EXPECT_EQ(parse(2, Part::STATISTIC, 2).value().update_size, 5);
  EXPECT_EQ(parse(2, Part::CONSTANT, 2).value().update_size, 3);
  EXPECT_FALSE(parse(2, Part::PARAMETER, 2).ok());
  EXPECT_FALSE(parse(2, Part::CONSTANT, 1).ok());
  EXPECT_FALSE(parse(2, static_cast<Part::Kind>(9), 2).ok());
  EXPECT_FALSE(parse(UINT64_MAX, Part::CONSTANT, UINT64_MAX).ok());
}

// The expected values are from dp-accounting 0.6.0 at the same orders. It
// bounds fractional orders from above, by up to 0.1 % here.
TEST(Accountant, MatchesDpAccounting) {
  const struct {
    double noise, rate, steps, delta, epsilon, tolerance;
  } cases[] = {{1.5, 0.04, 2250, 1e-5, 7.329335, 3e-4},
               {1.1, 0.2, 20, 1e-5, 6.370951, 6e-3},
               {1, 1, 1, 1e-5, 4.728507, 1e-6},
               {4, 0.01, 10000, 1e-5, 1.035490, 1e-6},
               {0.6, 0.001, 1000, 1e-6, 3.141049, 1e-4},
               {20, 0.01, 10, 1e-8, 0.011569, 1e-6},
               {0.05, 0.5, 3, 1e-5, 748.904401, 1e-5}};
  for (const auto& one : cases) {
    const PrivacyLoss round = ComputeRoundLoss(one.rate, one.noise);
    PrivacyLoss spent;
    for (int step = 0; step < one.steps; ++step) spent = Compose(spent, round);
    EXPECT_NEAR(ComputeEpsilon(spent, one.delta), one.epsilon, one.tolerance);
  }
}

TEST(Noise, IsGaussianAndDeterminedByItsSeed) {
  std::vector<double> noise(100'000);
  std::vector<double> again = noise;
  AddGaussianNoise(std::string(32, 's'), 2, noise);
  AddGaussianNoise(std::string(32, 's'), 2, again);
  EXPECT_EQ(noise, again);
  std::sort(noise.begin(), noise.end());
  for (size_t i = 0; i < noise.size(); i += 997) {
    EXPECT_NEAR(std::erfc(-noise[i] / std::sqrt(8)) / 2, i / 1e5, 0.007);
  }
}

v1::SiteId NumberedSite(int number) {
  v1::SiteId site;
  site.set_name(std::to_string(number));
  site.set_incarnation(1);
  return site;
}

// Binomial(50, 0.2) has mean 10 and variance 8. The bounds are 8 standard
// errors.
TEST(SitePool, SamplesEachSiteIndependently) {
  SitePool pool;
  for (int i = 0; i < 50; ++i) ASSERT_TRUE(pool.Hear(NumberedSite(i), {}).ok());
  double mean = 0;
  double variance = 0;
  for (int i = 0; i < 2000; ++i) {
    const double size = pool.Sample(0.2, kSitesMax).size();
    mean += size / 2000;
    variance += (size - 10) * (size - 10) / 2000;
  }
  EXPECT_NEAR(mean, 10, 0.5);
  EXPECT_NEAR(variance, 8, 2);
}

TEST(SitePool, ForgetsSilentSitesAndLimitsTheirNumber) {
  SitePool pool;
  for (size_t i = 0; i < kSitesMax; ++i) {
    ASSERT_TRUE(pool.Hear(NumberedSite(i), absl::Seconds(i)).ok());
  }
  const absl::Duration now = kSiteTimeout + absl::Seconds(1);
  EXPECT_TRUE(absl::IsResourceExhausted(pool.Hear(NumberedSite(-1), now)));
  pool.Expire(now);
  EXPECT_TRUE(pool.IsGone(NumberedSite(0), now));
  EXPECT_FALSE(pool.IsGone(NumberedSite(1), now));
  EXPECT_TRUE(pool.Hear(NumberedSite(-1), now).ok());
}

// Checks that each example goes to one site; returns the labels per site.
double LabelsPerSite(const FederatedSimulation& simulation) {
  std::vector<int32_t> labels(4000);
  for (size_t i = 0; i < labels.size(); ++i) labels[i] = i % 10;
  std::vector<int> uses(labels.size());
  double total = 0;
  for (const auto& site : PartitionSites(simulation, 20, /*seed=*/1, labels)) {
    std::set<int32_t> distinct;
    for (const uint32_t example : site) {
      ++uses[example];
      distinct.insert(labels[example]);
    }
    total += distinct.size();
  }
  EXPECT_THAT(uses, testing::Each(1));
  return total / 20;
}

TEST(Partition, SkewsLabelsAsRequested) {
  EXPECT_EQ(LabelsPerSite({.partition = "iid"}), 10);
  EXPECT_EQ(LabelsPerSite({.partition = "dirichlet", .alpha = 100}), 10);
  EXPECT_LT(LabelsPerSite({.partition = "dirichlet", .alpha = 0.05}), 4);
  EXPECT_NEAR(LabelsPerSite({.partition = "shards"}), 1.75, 0.25);
}

}  // namespace
}  // namespace paramo::federated
