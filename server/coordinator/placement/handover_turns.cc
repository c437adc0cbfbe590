#include "server/coordinator/placement/handover_turns.h"

#include <algorithm>

namespace paramo {

void HandoverTurns::Tick(absl::Duration now) {
  now_ = now;
  std::erase_if(claims_,
                [now](const auto& claim) { return claim.second.ends <= now; });
}

// A claim that comes after a waiting handover does not wait for that handover,
// because a short publish would then wait for a long backup.
void HandoverTurns::Claim(uint64_t id) {
  // The handover is no longer wanted, as after a drain that was called off.
  if (claims_.empty() && !WasAskedLately()) is_waiting_ = false;
  const auto [claim, is_new] = claims_.try_emplace(id);
  if (is_new) claim->second.is_awaited = !is_waiting_;
  claim->second.ends = now_ + kClaimLease;
}

bool HandoverTurns::HoldsUpHandover(uint64_t id) const {
  return is_waiting_ && WasAskedLately() && IsAwaited(id);
}

bool HandoverTurns::MayCut() const {
  const bool is_turn_due =
      is_waiting_ && WasAskedLately() && !HasAwaitedClaim();
  return now_ >= turn_ends_ && !is_turn_due;
}

bool HandoverTurns::RequestHandover() {
  asked_at_ = now_;
  const bool has_turn = now_ < turn_ends_;
  if (!has_turn && HasAwaitedClaim()) {
    is_waiting_ = true;
    return false;
  }
  if (is_waiting_) {
    is_waiting_ = false;
    turn_began_ = now_;
    for (auto& [id, lease] : claims_) lease.is_awaited = true;
  }
  turn_ends_ = std::min(now_ + kQuiet, turn_began_ + kTurnMax);
  NotePlannedChange();
  return true;
}

bool HandoverTurns::IsAwaited(uint64_t id) const {
  const auto claim = claims_.find(id);
  return claim != claims_.end() && claim->second.is_awaited &&
         !waived_.contains(id);
}

bool HandoverTurns::HasAwaitedClaim() const {
  return std::ranges::any_of(
      claims_, [this](const auto& claim) { return IsAwaited(claim.first); });
}

}  // namespace paramo
