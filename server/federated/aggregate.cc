#include "server/federated/aggregate.h"

#include <algorithm>
#include <bit>
#include <cmath>

#include "common/base/status.h"
#include "common/federated/excess.h"
#include "common/federated/limits.h"
#include "common/federated/shamir.h"
#include "server/federated/privacy.h"
#include "server/federated/round_internal.h"

namespace paramo::federated {
namespace {

// A survivor's seed, or the mask key of a member that sent no update.
absl::StatusOr<std::string> RecoverSecret(const Round& round, size_t dealer) {
  const MaskGraph ring = round.graph();
  std::map<size_t, std::string> shares;
  for (size_t position = 0; position < ring.size(); ++position) {
    const size_t holder = ring.Neighbour(dealer, position);
    if (!round.Passed(holder, v1::PHASE_UNMASK)) continue;
    shares[position] = round.contribution(holder, v1::PHASE_UNMASK)
                           .shares(ring.Position(holder, dealer));
  }
  std::string secret = CombineShares(shares);
  const v1::SiteContribution& keys = round.contribution(dealer, v1::PHASE_KEYS);
  const bool valid = round.Passed(dealer, v1::PHASE_UPDATE)
                         ? SeedHash(secret) == keys.seed_hash()
                         : PublicKey(secret) == keys.mask_key();
  if (valid) return secret;
  return absl::AbortedError("a site sent a wrong secret share");
}

absl::Status RemoveMasks(const Round& round, size_t dealer, Masker& masker) {
  PARAMO_ASSIGN_OR_RETURN(const auto secret, RecoverSecret(round, dealer));
  if (round.Passed(dealer, v1::PHASE_UPDATE)) {
    masker.Add(secret, -1);
    return absl::OkStatus();
  }
  const MaskGraph ring = round.graph();
  for (size_t position = 0; position < ring.size(); ++position) {
    const size_t peer = ring.Neighbour(dealer, position);
    if (!round.Passed(peer, v1::PHASE_UPDATE)) continue;
    const v1::SiteContribution& keys = round.contribution(peer, v1::PHASE_KEYS);
    PARAMO_RETURN_IF_ERROR(
        masker.AddPair(dealer, secret, peer, keys.mask_key()));
  }
  return absl::OkStatus();
}

Reduced SecureSum(const Round& round, const ModelParts& parts,
                  const Updates& updates, double divisor) {
  PARAMO_ASSIGN_OR_RETURN(const auto words, UnmaskedSum(round, updates));
  divisor *= FixedPointScale(*round.settings().secure,
                             round.TotalWeight(v1::PHASE_SHARES));
  const bool wide = round.stored().low_bits() != 0;
  const double low_scale = std::exp2(round.stored().low_bits());
  std::vector<double> sum(parts.update_size);
  for (size_t i = 0; i < sum.size(); ++i) {
    const double low = wide ? ToSigned(words[sum.size() + i]) / low_scale : 0;
    sum[i] = (ToSigned(words[i]) + low) / divisor;
  }
  if (!round.HasExcess()) return sum;
  const ExcessDigits digits(round.size());
  auto excess = std::span(words).subspan(round.Words(sum.size()));
  ForEachIn(parts.statistics, sum, [&](double& value) {
    value += digits.Join(excess.first<ExcessDigits::kWords>()) / divisor;
    excess = excess.subspan(ExcessDigits::kWords);
  });
  return sum;
}

// A view of `updates` whose scans skip all but the `ranges`.
Updates Select(const Updates& updates, std::vector<ModelParts::Range> ranges) {
  const auto scan = [&updates, ranges = std::move(ranges)](const auto& visit) {
    if (ranges.empty()) return absl::OkStatus();
    return updates.scan([&](const Slab& slab) {
      for (const ModelParts::Range& range : ranges) {
        const size_t begin = std::max(range.begin, slab.offset);
        const size_t end = std::min(range.end, slab.offset + slab.width);
        if (begin >= end) continue;
        visit(Slab{begin, end - begin, slab.stride,
                   slab.values + (begin - slab.offset)});
      }
    });
  };
  return {updates.count, updates.size, scan};
}

// DP-FedAvg (McMahan et al. 2018). The denominator is the expected size of the
// cohort, because the actual one depends on who takes part. Parameters and
// statistics are clipped as one vector, so one Gaussian mechanism covers both.
Reduced PrivateMean(const Round& round, const ModelParts& parts,
                    const Updates& updates) {
  std::vector<ModelParts::Range> moving = parts.parameters;
  moving.insert(moving.end(), parts.statistics.begin(), parts.statistics.end());
  const Settings& settings = round.settings();
  const PrivacySettings& privacy = *settings.privacy;
  PARAMO_ASSIGN_OR_RETURN(
      auto sum,
      settings.secure
          ? SecureSum(round, parts, updates, /*divisor=*/1)
          : ClippedSum(Select(updates, moving),
                       std::vector<double>(updates.size), privacy.clip));
  AddGaussianNoise(round.stored().noise_seed(), privacy.noise * privacy.clip,
                   sum);
  for (double& value : sum) value /= settings.per_round;
  return sum;
}

// These reducers measure distances, which statistics would dominate. The median
// is as robust, and keeps each statistic between the sites' values.
Reduced ReduceByDistance(const ReducerSettings& reducer,
                         const ModelParts& parts, const Updates& updates,
                         std::span<const float> state) {
  const Updates parameters = Select(updates, parts.parameters);
  PARAMO_ASSIGN_OR_RETURN(
      auto result,
      reducer.name == "multi_krum"
          ? MultiKrum(parameters, reducer)
          : CentredClipping(parameters, reducer,
                            state.last(parts.size).first(updates.size)));
  if (parts.statistics.empty()) return result;
  PARAMO_ASSIGN_OR_RETURN(const auto median,
                          Median(Select(updates, parts.statistics)));
  for (size_t i = 0; i < result.size(); ++i) result[i] += median[i];
  return result;
}

Reduced Reduce(const Round& round, const ModelParts& parts,
               const Updates& updates, std::span<const float> state) {
  const Settings& settings = round.settings();
  const ReducerSettings& reducer = settings.reducer;
  if (settings.privacy) return PrivateMean(round, parts, updates);
  if (settings.secure) {
    return SecureSum(round, parts, updates,
                     round.TotalWeight(v1::PHASE_UPDATE));
  }
  if (reducer.name == "median") return Median(updates);
  if (reducer.name == "trimmed_mean") {
    return TrimmedMean(updates, reducer.byzantine);
  }
  if (reducer.name != "mean") {
    return ReduceByDistance(reducer, parts, updates, state);
  }
  std::vector<double> weights;
  for (const size_t member : round.Survivors(v1::PHASE_UPDATE)) {
    weights.push_back(round.Weight(member));
  }
  return Mean(updates, std::move(weights));
}

using Samples = std::vector<std::pair<double, double>>;  // value, weight

// Interpolates linearly, as numpy.quantile does.
double Quantile(const Samples& sorted, double fraction) {
  const double rank = fraction * (sorted.size() - 1);
  return std::lerp(sorted[std::floor(rank)].first,
                   sorted[std::ceil(rank)].first, rank - std::floor(rank));
}

void Summarize(Samples& samples, v1::MetricSummary& metric) {
  std::sort(samples.begin(), samples.end());
  double total = 0;
  for (const auto& [value, weight] : samples) total += weight;
  double mean = 0;
  for (const auto& [value, weight] : samples) mean += weight / total * value;
  metric.set_sites(samples.size());
  metric.set_mean(mean);
  metric.set_min(samples.front().first);
  metric.set_p10(Quantile(samples, 0.1));
  metric.set_p50(Quantile(samples, 0.5));
  metric.set_p90(Quantile(samples, 0.9));
  metric.set_max(samples.back().first);
}

}  // namespace

Reduced Aggregate(const Round& round, const ModelParts& parts,
                  const Updates& updates, std::span<const float> state) {
  PARAMO_ASSIGN_OR_RETURN(auto update, Reduce(round, parts, updates, state));
  update.resize(parts.size);
  return update;
}

absl::StatusOr<std::vector<uint32_t>> UnmaskedSum(const Round& round,
                                                  const Updates& updates) {
  std::vector<uint32_t> sum(updates.size);
  PARAMO_RETURN_IF_ERROR(updates.scan([&](const Slab& slab) {
    for (size_t u = 0; u < updates.count; ++u) {
      uint32_t* out = &sum[slab.offset];
      for (const float word : slab.update(u)) {
        *out++ += std::bit_cast<uint32_t>(word);
      }
    }
  }));
  Masker masker(sum);
  for (const size_t dealer : round.Survivors(v1::PHASE_SHARES)) {
    PARAMO_RETURN_IF_ERROR(RemoveMasks(round, dealer, masker));
  }
  masker.Flush();
  return sum;
}

bool SummarizeMetrics(const Round& round, v1::RoundSummary& summary) {
  std::map<std::string, Samples> by_name;
  for (const size_t member : round.Survivors(v1::PHASE_EVALUATE)) {
    for (const auto& metric :
         round.contribution(member, v1::PHASE_EVALUATE).metrics()) {
      by_name[metric.first].emplace_back(metric.second, round.Weight(member));
    }
  }
  // If the sites disagree on the names, the most common ones are kept.
  std::multimap<size_t, std::string, std::greater<>> names;
  for (const auto& [name, samples] : by_name)
    names.emplace(samples.size(), name);
  summary.clear_metrics();
  for (const auto& [count, name] : names) {
    if (summary.metrics_size() == kMetricsMax) break;
    v1::MetricSummary& metric = *summary.add_metrics();
    metric.set_name(name);
    Summarize(by_name[name], metric);
  }
  return names.size() <= kMetricsMax;
}

}  // namespace paramo::federated
