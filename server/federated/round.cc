#include <algorithm>
#include <bit>
#include <cmath>
#include <numeric>

#include "absl/strings/escaping.h"
#include "absl/strings/str_cat.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/federated/limits.h"
#include "server/federated/blob_table.h"
#include "server/federated/round_internal.h"

namespace paramo::federated {
namespace {

// The fixed-point scale of a secure round is set before its updates arrive.
// Dropouts may raise the rounding error of the mean by at most this factor.
constexpr double kPrecisionLossMax = 16;

}  // namespace

v1::StoredRound Round::Open(const std::vector<v1::SiteId>& cohort,
                            v1::RoundPhase first_phase) {
  v1::StoredRound stored;
  stored.set_id(MakeRandomId());
  stored.set_first_phase(first_phase);
  stored.set_phase(first_phase);
  for (const v1::SiteId& site : cohort) {
    v1::StoredRound::Member& member = *stored.add_members();
    *member.mutable_site() = site;
    member.set_passed(first_phase - 1);
  }
  return stored;
}

Round::Round(Settings settings, v1::StoredRound stored)
    : settings_(std::move(settings)), stored_(std::move(stored)) {
  for (size_t i = 0; i < size(); ++i) {
    members_[stored_.members(i).site().name()] = i;
  }
}

std::optional<size_t> Round::Find(const v1::SiteId& site) const {
  const auto found = members_.find(site.name());
  if (found == members_.end()) return std::nullopt;
  const v1::SiteId& sampled = stored_.members(found->second).site();
  if (sampled.incarnation() != site.incarnation()) return std::nullopt;
  return found->second;
}

std::vector<size_t> Round::Survivors(int phase) const {
  std::vector<size_t> survivors;
  for (size_t i = 0; i < size(); ++i) {
    if (Passed(i, phase)) survivors.push_back(i);
  }
  return survivors;
}

bool Round::Awaits(size_t member) const {
  const v1::StoredRound::Member& state = stored_.members(member);
  return !closed() && !state.dropped() && state.passed() == phase() - 1;
}

double Round::Weight(size_t member) const {
  return settings_.Weight(contribution(member, stored_.first_phase()).weight());
}

double Round::TotalWeight(int phase) const {
  double total = 0;
  for (const size_t member : Survivors(phase)) total += Weight(member);
  return total;
}

bool Round::HasData() const {
  return std::ranges::any_of(Survivors(v1::PHASE_UPDATE), [&](size_t member) {
    return contribution(member, stored_.first_phase()).weight() != 0;
  });
}

bool Round::AsksForExcess() const {
  return stored_.first_phase() == v1::PHASE_KEYS && !settings_.privacy &&
         AllSetExcess(v1::PHASE_SHARES);
}

bool Round::HasExcess() const {
  return AsksForExcess() && AllSetExcess(v1::PHASE_UPDATE);
}

bool Round::AllSetExcess(int phase) const {
  return std::ranges::all_of(Survivors(phase), [&](size_t member) {
    return contribution(member, phase).excess();
  });
}

void Round::FillTask(size_t member, v1::RoundTask& task) const {
  task.set_phase(phase());
  task.set_round_id(id());
  task.set_site_settings(stored_.site_settings());
  if (stored_.first_phase() != v1::PHASE_KEYS) return;
  task.set_cohort(size());
  task.set_index(member);
  if (phase() == v1::PHASE_UPDATE) {
    task.set_total_weight(TotalWeight(v1::PHASE_SHARES));
    task.set_low_bits(stored_.low_bits());
    task.set_excess(AsksForExcess());
  }
  const MaskGraph ring = graph();
  for (size_t position = 0; position < ring.size(); ++position) {
    const size_t other = ring.Neighbour(member, position);
    v1::RoundTask::Peer& peer = *task.add_peers();
    peer.set_active(Passed(other, phase() - 1));
    if (!peer.active()) continue;
    if (phase() == v1::PHASE_SHARES) {
      const v1::SiteContribution& keys = contribution(other, v1::PHASE_KEYS);
      peer.set_cipher_key(keys.cipher_key());
      peer.set_mask_key(keys.mask_key());
    } else if (phase() == v1::PHASE_UPDATE) {
      peer.set_sealed_shares(contribution(other, v1::PHASE_SHARES)
                                 .shares(ring.Position(other, member)));
    }
  }
}

Verdict Round::Check(size_t member, int phase,
                     const v1::SiteContribution& given) const {
  bool finite = std::isfinite(given.weight());
  bool valid = given.ByteSizeLong() <= BlobTable::kRowBytes &&
               given.metrics().size() <= kMetricsMax;
  for (const auto& metric : given.metrics()) {
    finite &= std::isfinite(metric.second);
    valid &= metric.first.size() <= kNameBytesMax;
  }
  if (phase == stored_.first_phase()) {
    valid &= given.weight() >= kWeightMin ||
             (given.weight() == 0 && settings_.privacy && !settings_.secure);
  }
  if (phase == v1::PHASE_KEYS) {
    // An invalid key would make all of the member's neighbours withdraw.
    valid &= given.seed_hash().size() == kSecretBytes &&
             Agree(RandomSecret(), given.cipher_key()).ok() &&
             Agree(RandomSecret(), given.mask_key()).ok();
  } else if (phase == v1::PHASE_SHARES || phase == v1::PHASE_UNMASK) {
    valid &= HasValidShares(member, phase, given);
  }
  if (!finite) return v1::UploadReply::NON_FINITE;
  return valid ? v1::UploadReply::ACCEPTED : v1::UploadReply::MISSHAPEN;
}

bool Round::HasValidShares(size_t member, int phase,
                           const v1::SiteContribution& given) const {
  const MaskGraph ring = graph();
  if (static_cast<size_t>(given.shares_size()) != ring.size()) return false;
  const bool sealed = phase == v1::PHASE_SHARES;
  const size_t bytes = sealed ? kSealedSharesBytes : kSecretBytes;
  for (size_t position = 0; position < ring.size(); ++position) {
    const bool due = Passed(ring.Neighbour(member, position),
                            sealed ? v1::PHASE_KEYS : v1::PHASE_SHARES);
    if (given.shares(position).size() != (due ? bytes : 0)) return false;
  }
  return true;
}

void Round::Record(size_t member, int phase,
                   v1::SiteContribution contribution) {
  contributions_[{member, phase}] = std::move(contribution);
  if (!Passed(member, phase))
    stored_.mutable_members(member)->set_passed(phase);
}

absl::Status Round::Advance() {
  const bool secure = stored_.first_phase() == v1::PHASE_KEYS;
  if (secure) PARAMO_RETURN_IF_ERROR(CheckThreshold());
  // Discarding small cohorts would no longer be Poisson sampling.
  const bool has_quorum = phase() <= v1::PHASE_UPDATE && !settings_.privacy;
  const size_t count = Survivors(phase()).size();
  if (has_quorum && count < quorum()) {
    return absl::AbortedError(absl::StrCat(
        count, " of ", size(), " sites contributed; the quorum is ", quorum()));
  }
  if (secure && !settings_.privacy) {
    if (phase() == v1::PHASE_SHARES) ChoosePrecision();
    if (phase() == v1::PHASE_UPDATE) PARAMO_RETURN_IF_ERROR(CheckPrecision());
  }
  if (secure && phase() < v1::PHASE_UNMASK) {
    stored_.set_phase(static_cast<v1::RoundPhase>(phase() + 1));
  } else {
    stored_.set_noise_seed(RandomSecret());
  }
  return absl::OkStatus();
}

// Every member that deals shares needs enough neighbours to return them.
absl::Status Round::CheckThreshold() const {
  const MaskGraph ring = graph();
  size_t fewest = Survivors(phase()).size();
  for (const size_t dealer : Survivors(std::min(phase(), v1::PHASE_SHARES))) {
    size_t holders = 0;
    for (size_t position = 0; position < ring.size(); ++position) {
      holders += Passed(ring.Neighbour(dealer, position), phase());
    }
    fewest = std::min(fewest, holders);
  }
  if (fewest >= ring.threshold()) return absl::OkStatus();
  return absl::AbortedError(absl::StrCat(
      fewest, " of ", ring.size(),
      " neighbouring sites are left; the threshold of secure aggregation is ",
      ring.threshold()));
}

// Adds a second word per value if the lightest sites that could finish the
// round would otherwise lose too much precision.
void Round::ChoosePrecision() {
  std::vector<double> weights;
  for (const size_t member : Survivors(v1::PHASE_SHARES)) {
    weights.push_back(Weight(member));
  }
  std::sort(weights.begin(), weights.end());
  const size_t fewest = size() * graph().threshold() / graph().size();
  weights.resize(std::max(quorum(), fewest));
  const double lightest = std::accumulate(weights.begin(), weights.end(), 0.0);
  if (lightest * kPrecisionLossMax >= TotalWeight(v1::PHASE_SHARES)) return;
  stored_.set_low_bits(29 - std::bit_width(size()));
}

absl::Status Round::CheckPrecision() const {
  const double left = TotalWeight(v1::PHASE_UPDATE);
  const double total = TotalWeight(v1::PHASE_SHARES);
  if (left * kPrecisionLossMax * std::exp2(stored_.low_bits()) >= total) {
    return absl::OkStatus();
  }
  return absl::AbortedError(absl::StrCat(
      "the sites that sent an update have weight ", left, " of ", total,
      ", too little for a precise secure sum; lower max_weight"));
}

void DropBadMetrics(v1::SiteContribution& contribution) {
  auto& metrics = *contribution.mutable_metrics();
  const std::map<std::string, double> sorted(metrics.begin(), metrics.end());
  metrics.clear();
  contribution.clear_ignored_metric();
  for (const auto& [name, value] : sorted) {
    if (std::isfinite(value) && name.size() <= kNameBytesMax &&
        metrics.size() < kMetricsMax) {
      metrics[name] = value;
    } else if (contribution.ignored_metric().empty()) {
      // A site chooses the name, and the owner's terminal shows it.
      contribution.set_ignored_metric(absl::StrCat(
          "the metric '", absl::CEscape(name.substr(0, 40)),
          "' was ignored; expected at most ", kMetricsMax,
          " finite numbers with names of at most ", kNameBytesMax, " bytes"));
    }
  }
}

}  // namespace paramo::federated
