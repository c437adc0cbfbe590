// One round of a federation, as a state machine without clock or storage.
#pragma once

#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "absl/status/status.h"
#include "common/federated/masking.h"
#include "common/federated/settings.h"
#include "paramo/v1/federated.pb.h"

namespace paramo::federated {

using Verdict = v1::UploadReply::Verdict;

// Invariants:
// 1. A member completes each phase at most once, and only while it is current.
//    The survivors of a phase are therefore fixed when it ends.
// 2. The owner makes stored() durable after Advance and before FillTask, so all
//    sites see the same survivors, also across a failover.
class Round {
 public:
  static v1::StoredRound Open(const std::vector<v1::SiteId>& cohort,
                              v1::RoundPhase first_phase);

  // The owner replays earlier contributions through Record.
  Round(Settings settings, v1::StoredRound stored);

  const Settings& settings() const { return settings_; }
  const v1::StoredRound& stored() const { return stored_; }
  uint64_t id() const { return stored_.id(); }
  v1::RoundPhase phase() const { return stored_.phase(); }
  bool closed() const { return !stored_.noise_seed().empty(); }
  size_t size() const { return stored_.members_size(); }
  MaskGraph graph() const { return {size(), *settings_.secure}; }

  std::optional<size_t> Find(const v1::SiteId& site) const;
  bool Passed(size_t member, int phase) const {
    return stored_.members(member).passed() >= phase;
  }
  std::vector<size_t> Survivors(int phase) const;
  // Whether the current phase waits for the member's contribution.
  bool Awaits(size_t member) const;

  // These require that the member passed that phase, or the first one.
  const v1::SiteContribution& contribution(size_t member, int phase) const {
    return contributions_.at({member, phase});
  }
  double Weight(size_t member) const;
  double TotalWeight(int phase) const;
  // Whether a site with data sent an update. Under privacy, others send zeros.
  bool HasData() const;
  // Whether the sites are asked for the excess of their statistics. Masks
  // cancel only if all send it. Requires that PHASE_SHARES has ended.
  bool AsksForExcess() const;
  // Whether all updates have it. Those of a stored round may lack it.
  bool HasExcess() const;
  // The stored length of an update of `values`, without the excess.
  size_t Words(size_t values) const {
    return stored_.low_bits() == 0 ? values : 2 * values;
  }

  // Requires Awaits(member).
  void FillTask(size_t member, v1::RoundTask& task) const;

  Verdict Check(size_t member, int phase,
                const v1::SiteContribution& given) const;
  void Record(size_t member, int phase, v1::SiteContribution contribution);
  void Drop(size_t member) {
    stored_.mutable_members(member)->set_dropped(true);
  }

  // Starts the next phase, or closes the round after the last.
  // Errors: ABORTED  too few members are left, or too little of their weight
  absl::Status Advance();

 private:
  bool AllSetExcess(int phase) const;
  bool HasValidShares(size_t member, int phase,
                      const v1::SiteContribution& given) const;
  size_t quorum() const {
    return stored_.quorum() != 0 ? stored_.quorum() : settings_.quorum;
  }
  absl::Status CheckThreshold() const;
  void ChoosePrecision();
  absl::Status CheckPrecision() const;

  Settings settings_;
  v1::StoredRound stored_;
  std::map<std::string, size_t> members_;  // by name
  std::map<std::pair<size_t, int>, v1::SiteContribution> contributions_;
};

// Removes the metrics that Round::Check would reject, and describes one of them
// in `ignored_metric`.
void DropBadMetrics(v1::SiteContribution& contribution);

}  // namespace paramo::federated
