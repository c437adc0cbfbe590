// Runs the sites' and the aggregator's sides of secure aggregation together.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <bit>

#include "client/federated/secure_round.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/federated/shamir.h"
#include "server/federated/aggregate.h"
#include "server/federated/round_internal.h"
#include "tests/unit/server/federated/memory_updates.h"

namespace paramo::federated {
namespace {

struct Cohort {
  static constexpr size_t kWords = 5;

  explicit Cohort(size_t size, size_t neighbours = 0)
      : round(SettingsWith(neighbours),
              Round::Open(std::vector<v1::SiteId>(size), v1::PHASE_KEYS)) {
    for (size_t i = 0; i < size; ++i) {
      sites.emplace_back(*round.settings().secure, Task(i));
    }
  }

  static Settings SettingsWith(size_t neighbours) {
    Settings settings;
    settings.secure.emplace().neighbours = neighbours;
    return settings;
  }

  v1::RoundTask Task(size_t member) const {
    v1::RoundTask task;
    round.FillTask(member, task);
    return task;
  }

  absl::Status Respond(size_t member, v1::SiteContribution& out) {
    SecureRound& site = sites[member];
    const v1::RoundTask task = Task(member);
    if (task.phase() == v1::PHASE_KEYS) return site.Advertise(task, out);
    if (task.phase() == v1::PHASE_SHARES) return site.Share(task, out);
    if (task.phase() == v1::PHASE_UNMASK) return site.Reveal(task, out);
    std::vector<uint32_t> words(kWords);
    for (size_t i = 0; i < kWords; ++i) {
      words[i] = Mix64(member * kWords + i) & kRingMask;
      expected[i] = (expected[i] + words[i]) & kRingMask;
    }
    const std::vector<uint32_t> plain = words;
    PARAMO_RETURN_IF_ERROR(site.Mask(task, words));
    EXPECT_NE(words, plain);
    for (const uint32_t word : words)
      masked.push_back(std::bit_cast<float>(word));
    return absl::OkStatus();
  }

  // Runs the phases up to `last`.
  absl::Status Run(int last = v1::PHASE_UNMASK) {
    for (int phase = round.phase(); phase <= last; ++phase) {
      for (size_t i = 0; i < round.size(); ++i) {
        if (!round.Awaits(i) || silent_from[i] == phase) continue;
        v1::SiteContribution out;
        out.set_weight(1);
        out.set_excess(lacks_excess_in[i] != phase);
        PARAMO_RETURN_IF_ERROR(Respond(i, out));
        EXPECT_EQ(round.Check(i, phase, out), v1::UploadReply::ACCEPTED);
        round.Record(i, phase, out);
      }
      PARAMO_RETURN_IF_ERROR(round.Advance());
    }
    return absl::OkStatus();
  }

  absl::StatusOr<std::vector<uint32_t>> Sum() const {
    PARAMO_ASSIGN_OR_RETURN(auto sum,
                            UnmaskedSum(round, InMemory(masked, kWords)));
    for (uint32_t& word : sum) word &= kRingMask;
    return sum;
  }

  Round round;
  std::vector<SecureRound> sites;
  std::map<size_t, int> silent_from;  // the phase, by member
  std::map<size_t, int> lacks_excess_in;
  std::vector<float> masked;
  std::vector<uint32_t> expected = std::vector<uint32_t>(kWords);
};

TEST(SecureAggregation, SumIsExactWithDropoutsInEveryPhase) {
  for (uint64_t seed = 0; seed < 8; ++seed) {
    SCOPED_TRACE(seed);
    BitGen random(seed);
    // Odd seeds have a sparse graph. Both graphs tolerate four dropouts.
    Cohort cohort(10 + seed % 2 * 15 + random.Below(4), 12);
    while (cohort.silent_from.size() < 4) {
      cohort.silent_from.emplace(random.Below(cohort.round.size()),
                                 v1::PHASE_KEYS + cohort.silent_from.size());
    }
    ASSERT_EQ(cohort.Run(), absl::OkStatus());
    EXPECT_EQ(cohort.Sum().value(), cohort.expected);
  }
}

TEST(SecureAggregation, ExcessCountsOnlyIfAllSitesSendIt) {
  for (const int phase : {v1::PHASE_NONE, v1::PHASE_SHARES, v1::PHASE_UPDATE}) {
    Cohort cohort(4);
    cohort.lacks_excess_in[2] = phase;
    ASSERT_TRUE(cohort.Run(v1::PHASE_SHARES).ok());
    EXPECT_EQ(cohort.Task(0).excess(), phase != v1::PHASE_SHARES);
    ASSERT_TRUE(cohort.Run().ok());
    EXPECT_EQ(cohort.round.HasExcess(), phase == v1::PHASE_NONE);
  }
}

TEST(SecureAggregation, AbortsBelowTheThresholdInEveryPhase) {
  for (int phase = v1::PHASE_KEYS; phase <= v1::PHASE_UNMASK; ++phase) {
    Cohort cohort(6);  // the threshold is 4
    cohort.silent_from = {{0, phase}, {2, phase}, {3, phase}};
    EXPECT_TRUE(absl::IsAborted(cohort.Run()));
    EXPECT_EQ(cohort.round.phase(), phase);
  }
}

TEST(SecureAggregation, AbortsBeforeUnmaskingIfTheRingFallsApart) {
  Cohort cohort(20, 4);
  for (const size_t i : {0, 1, 10, 11})
    cohort.silent_from[i] = v1::PHASE_UPDATE;
  EXPECT_TRUE(absl::IsAborted(cohort.Run(v1::PHASE_UPDATE)));
}

TEST(SecureAggregation, SiteNeverRevealsBothSharesOfAPeer) {
  Cohort cohort(5);
  ASSERT_TRUE(cohort.Run(v1::PHASE_UPDATE).ok());
  v1::RoundTask task = cohort.Task(0);
  v1::SiteContribution first, second;
  ASSERT_TRUE(cohort.sites[0].Reveal(task, first).ok());
  task.mutable_peers(0)->set_active(false);
  EXPECT_FALSE(cohort.sites[0].Reveal(task, second).ok());
  EXPECT_EQ(second.shares_size(), 0);
}

TEST(SecureAggregation, SiteRevealsNothingForTooFewSurvivors) {
  Cohort cohort(5);
  ASSERT_TRUE(cohort.Run(v1::PHASE_UPDATE).ok());
  v1::RoundTask task = cohort.Task(0);
  for (const int i : {0, 1, 3}) task.mutable_peers(i)->set_active(false);
  v1::SiteContribution out;
  EXPECT_FALSE(cohort.sites[0].Reveal(task, out).ok());
}

TEST(SecureAggregation, CorruptSharesAreDetected) {
  Cohort cohort(5);
  ASSERT_TRUE(cohort.Run(v1::PHASE_SHARES).ok());
  v1::RoundTask task = cohort.Task(0);
  task.mutable_peers(0)->mutable_sealed_shares()->at(0) ^= 1;
  EXPECT_TRUE(absl::IsInvalidArgument(cohort.sites[0].Mask(task, {})));
  cohort.round.Drop(0);
  ASSERT_TRUE(cohort.Run().ok());
  v1::SiteContribution wrong = cohort.round.contribution(1, v1::PHASE_UNMASK);
  wrong.mutable_shares(0)->at(9) ^= 1;
  cohort.round.Record(1, v1::PHASE_UNMASK, wrong);
  EXPECT_TRUE(absl::IsAborted(cohort.Sum().status()));
}

TEST(SecureAggregation, LargeCohortHasASparseGraph) {
  EXPECT_EQ(MaskGraph(49, {}).size(), 49);
  EXPECT_EQ(MaskGraph(1000, {}).size(), 81);
  EXPECT_EQ(MaskGraph(1000, {}).threshold(), 49);
}

TEST(Shamir, NeedsTheThreshold) {
  const std::string secret = RandomSecret();
  const auto s = SplitSecret(secret, 129, 3);
  EXPECT_EQ(CombineShares({{0, s[0]}, {7, s[7]}, {128, s[128]}}), secret);
  EXPECT_NE(CombineShares({{0, s[0]}, {7, s[7]}}), secret);
}

}  // namespace
}  // namespace paramo::federated
