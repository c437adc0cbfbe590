#include "server/coordinator/snapshots/primary_claim.h"

#include <utility>

#include "common/base/status.h"
#include "server/coordinator/snapshots/cluster_cut.h"

namespace paramo {
namespace {

constexpr absl::Duration kClaimRenewal = absl::Seconds(5);
static_assert(kClaimRenewal < HandoverTurns::kClaimLease);

}  // namespace

PrimaryClaim::PrimaryClaim(const CutContext& context)
    : context_(context), id_(context.operation) {}

// If this coordinator no longer leads, the claim is gone anyway.
PrimaryClaim::~PrimaryClaim() {
  if (!is_made_) return;
  const auto release = [this](Core& core) {
    core.handover_turns().Release(id_);
    return absl::OkStatus();
  };
  context_.with_core(release).IgnoreError();
}

absl::StatusOr<bool> PrimaryClaim::TryBeginCut() {
  bool may_cut = false;
  PARAMO_RETURN_IF_ERROR(context_.with_core([&](Core& core) {
    HandoverTurns& turns = core.handover_turns();
    turns.Claim(id_);
    may_cut = turns.MayCut();
    planned_changes_ = turns.planned_changes();
    return absl::OkStatus();
  }));
  is_made_ = true;
  renewed_at_ = context_.clock.Now();
  return may_cut;
}

void PrimaryClaim::NoteProgress() {
  const absl::Duration now = context_.clock.Now();
  if (now - renewed_at_ < kClaimRenewal) return;
  renewed_at_ = now;
  const auto renew = [this](Core& core) {
    core.handover_turns().Claim(id_);
    return absl::OkStatus();
  };
  context_.with_core(renew).IgnoreError();
}

bool PrimaryClaim::TakeInterruption() {
  bool has_changed = false;
  const auto compare = [&](Core& core) {
    const uint64_t changes = core.handover_turns().planned_changes();
    has_changed = std::exchange(planned_changes_, changes) != changes;
    return absl::OkStatus();
  };
  return is_made_ && context_.with_core(compare).ok() && has_changed;
}

}  // namespace paramo
