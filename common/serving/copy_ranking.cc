#include "common/serving/copy_ranking.h"

#include <algorithm>
#include <numeric>

namespace paramo::serving {
namespace {

constexpr absl::Duration kAvoidAfterFailure = absl::Seconds(2);
constexpr absl::Duration kProbationMax = absl::Seconds(10);
// Until a call of the kind has been answered.
constexpr absl::Duration kSlowAfterDefault = absl::Milliseconds(200);
// Scheduling alone delays a reply by this much.
constexpr absl::Duration kLatencyNoise = absl::Milliseconds(2);
// Each call earns one credit.
constexpr int kHedgeCost = 10;
constexpr int kHedgeCreditMax = 20 * kHedgeCost;

}  // namespace

CopyRanking::CopyRanking(size_t count, size_t first_turn)
    : copies_(count), turn_(first_turn), hedge_credit_(kHedgeCreditMax) {}

std::vector<size_t> CopyRanking::ChooseOrder(absl::Duration now) {
  hedge_credit_ = std::min(hedge_credit_ + 1, kHedgeCreditMax);
  std::vector<size_t> order(copies_.size());
  std::iota(order.begin(), order.end(), 0);
  const auto avoided = std::partition(
      order.begin(), order.end(),
      [&](size_t copy) { return copies_[copy].avoided_until <= now; });
  if (const size_t healthy = avoided - order.begin(); healthy > 1) {
    std::rotate(order.begin(), order.begin() + turn_++ % healthy, avoided);
  }
  std::sort(avoided, order.end(), [&](size_t a, size_t b) {
    return copies_[a].avoided_until < copies_[b].avoided_until;
  });
  return order;
}

absl::Duration CopyRanking::SlowAfter(const std::string& kind) const {
  absl::Duration fastest = absl::InfiniteDuration();
  for (const Copy& copy : copies_) {
    const auto found = copy.latency.find(kind);
    if (found != copy.latency.end()) fastest = std::min(fastest, found->second);
  }
  return fastest == absl::InfiniteDuration() ? kSlowAfterDefault
                                             : 3 * fastest + kLatencyNoise;
}

bool CopyRanking::TryHedge() {
  if (hedge_credit_ < kHedgeCost) return false;
  hedge_credit_ -= kHedgeCost;
  return true;
}

void CopyRanking::ReportReply(size_t copy, const std::string& kind,
                              absl::Duration latency, absl::Duration now) {
  const absl::Duration average = Record(copy, kind, latency);
  // One slow reply may be an expensive request, and a high average may be old.
  if (std::min(latency, average) > SlowAfter(kind)) {
    return StartProbation(copy, latency, now);
  }
  // Probations grow only if over one reply in eight is slow: 2 x 0.9^7 < 1.
  copies_[copy].probation *= 0.9;
}

void CopyRanking::ReportOvertaken(size_t copy, const std::string& kind,
                                  absl::Duration waited, absl::Duration now) {
  if (waited < SlowAfter(kind)) return;
  hedge_credit_ = std::min(hedge_credit_ + kHedgeCost, kHedgeCreditMax);
  Record(copy, kind, waited);
  StartProbation(copy, waited, now);
}

void CopyRanking::ReportFailure(size_t copy, absl::Duration now) {
  absl::Duration& until = copies_[copy].avoided_until;
  until = std::max(until, now + kAvoidAfterFailure);
}

absl::Duration CopyRanking::Record(size_t copy, const std::string& kind,
                                   absl::Duration latency) {
  absl::Duration& average =
      copies_[copy].latency.try_emplace(kind, latency).first->second;
  average += (latency - average) / 8;
  return average;
}

void CopyRanking::StartProbation(size_t copy, absl::Duration latency,
                                 absl::Duration now) {
  Copy& slow = copies_[copy];
  // The calls that were in progress together count once.
  if (now < slow.avoided_until) return;
  slow.probation =
      std::min(std::max(2 * slow.probation, 4 * latency), kProbationMax);
  slow.avoided_until = now + slow.probation;
}

}  // namespace paramo::serving
