#include "common/ranking/recall_tuner.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <limits>
#include <numeric>
#include <span>

#include "common/base/random.h"

namespace paramo {
namespace {

constexpr double kBinsPerOctave = 16;
// A sample loses half of its weight over the next 177.
constexpr double kSampleDecay = 1 - 1.0 / 256;
// An exact search of 10^6 rows costs as much as 100 to 300 others.
constexpr double kGapMax = 1024;
constexpr size_t kSamplesPerRequestMax = 16;
constexpr double kGapMin = 4;
// The gap stops growing once the usual samples are a fifth of all work.
constexpr double kSearchWorkPerSampleWork = 4;
constexpr size_t kChecksPerBadSample = 8;
constexpr size_t kCreditMax = 32;
// A sample below this is clearly bad: it misses two rows of ten.
constexpr double kClearlyBad = 0.85;
constexpr double kMissesAllowed = (1 - kRecallTarget) / 2;

double SumShares(std::span<const double> shares) {
  return std::accumulate(shares.begin(), shares.end(), 0.0);
}

}  // namespace

void RecallAverage::Add(const MeasuredRecall& recall) {
  const double queries = std::min<size_t>(recall.rows, 10) / 10.0;
  lasting_ = std::lerp(lasting_, recall.share, queries / 64);
  recent_ = std::lerp(recent_, recall.share, queries / 8);
}

// The samples are spread over the request, whose queries may be sorted.
std::vector<uint32_t> RecallTuner::ChooseSamples(size_t k,
                                                 std::span<const float> queries,
                                                 size_t dim) {
  const size_t count = queries.size() / dim;
  std::vector<uint32_t> chosen;
  const MutexLock lock(mu_);
  State& state = states_[std::bit_width(k)];
  if (!state.setting.is_calibrated) {
    std::set<uint64_t> hashes = state.hashes;
    const size_t wanted = kCalibrationQueries - hashes.size();
    const size_t stride = std::max<size_t>(1, count / wanted);
    for (size_t i = 0; i < count && chosen.size() < wanted; i += stride) {
      const uint64_t hash = HashQuery(queries.subspan(i * dim, dim));
      if (hashes.insert(hash).second) chosen.push_back(i);
    }
    return chosen;
  }
  state.unsampled += static_cast<double>(count);
  const size_t room = std::min(count, kSamplesPerRequestMax);
  const size_t usual =
      std::min(static_cast<size_t>(state.unsampled / state.gap), room);
  const size_t checks = std::min(state.checks, room - usual);
  state.checks -= checks;
  state.credit -= checks;
  state.awaited += checks;
  // Even with its checks, at most one query in kGapMin is sampled.
  if (state.gap >= 2 * kGapMin) {
    state.credit = std::min(state.credit + usual, kCreditMax);
  }
  const size_t due = usual + checks;
  if (due == 0) return chosen;
  // A varying offset avoids a fixed position in requests of a fixed form.
  const size_t offset =
      BitGen(HashQuery(queries.first(dim))).Below(count / due);
  for (size_t i = 0; i < due; ++i) chosen.push_back(offset + i * (count / due));
  state.unsampled = 0;
  return chosen;
}

void RecallTuner::Record(size_t k, const RecallSample& sample) {
  const MutexLock lock(mu_);
  State& state = states_[std::bit_width(k)];
  Setting& setting = state.setting;
  if (setting.is_calibrated) {
    state.recall.Add(sample.recall);
    PlanSamples(sample, state);
    if (state.recall.lasting() < kRecallTarget) state = {};
  }
  if (!setting.is_calibrated) {
    if (!state.hashes.insert(sample.query_hash).second) return;
    setting.is_calibrated = state.hashes.size() == kCalibrationQueries;
  }
  // At a total of 1 / kMissesAllowed, ChooseReach allows no miss. The older
  // samples then leave no allowance that new queries could use up.
  double decay = kSampleDecay;
  if (state.recall.has_dropped()) {
    decay /= std::max(1.0, kMissesAllowed * SumShares(state.shares));
  }
  for (double& share : state.shares) share *= decay;
  for (const float reach : sample.reaches) {
    const double bin =
        reach > 1 ? std::ceil(kBinsPerOctave * std::log2(reach)) : 0;
    state.shares[static_cast<size_t>(std::min<double>(bin, kBins - 1))] +=
        1.0 / static_cast<double>(sample.reaches.size());
  }
  setting.reach = ChooseReach(state);
  setting.work = std::lerp(setting.work, sample.work, 1.0 / 16);
}

RecallTuner::Setting RecallTuner::setting(size_t k) const {
  const MutexLock lock(mu_);
  const auto state = states_.find(std::bit_width(k));
  return state == states_.end() ? State().setting : state->second.setting;
}

uint64_t RecallTuner::HashQuery(std::span<const float> query) {
  uint64_t hash = 0;
  for (const float x : query) hash = Mix64(hash ^ std::bit_cast<uint32_t>(x));
  return hash;
}

void RecallTuner::PlanSamples(const RecallSample& sample, State& state) {
  const double share = sample.recall.share;
  if (state.awaited > 0) {
    --state.awaited;
  } else {
    const double scan = sample.scan_work / std::max(1.0, state.setting.work);
    const double widest =
        std::clamp(kSearchWorkPerSampleWork * scan, 4 * kGapMin, kGapMax);
    // Samples become rarer while they are good, and frequent after a bad one.
    state.gap = std::clamp(1.1 * state.gap * share * share, kGapMin, widest);
  }
  // Slight misses are common, so they leave half of the credit untouched.
  const bool has_spare = state.credit >= kCreditMax / 2 + kChecksPerBadSample;
  if (share < kClearlyBad || state.recall.has_dropped() ||
      (share < kRecallTarget && has_spare)) {
    state.checks = std::min(kChecksPerBadSample, state.credit);
  }
}

// A later query needs more than all n samples with a probability of 1 / (n +
// 1), so one sample's weight is taken from the misses that are allowed.
float RecallTuner::ChooseReach(const State& state) {
  const auto& shares = state.shares;
  double allowed = std::max(0.0, SumShares(shares) * kMissesAllowed - 1);
  size_t bin = kBins - 1;
  while (bin > 0 && shares[bin] <= allowed) allowed -= shares[bin--];
  if (bin == kBins - 1) return std::numeric_limits<float>::infinity();
  return static_cast<float>(std::exp2(bin / kBinsPerOctave));
}

}  // namespace paramo
