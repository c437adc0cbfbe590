// A change of primary makes a running snapshot start again, so snapshots and
// planned handovers take turns (docs/internals/placement.md). Failovers,
// repairs and stopping servers never wait for a turn.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <utility>

#include "absl/time/time.h"

namespace paramo {

// A pure state machine. A claim stands for a snapshot, with all its attempts,
// or for a copy of a model.
//
// Invariants
//   1. A handover waits only for the claims that existed when it began to wait.
//   2. At most one turn of the handovers interrupts a claim that makes
//      progress and is not waived.
class HandoverTurns {
 public:
  // A turn ends when no handover has asked for kQuiet, or after kTurnMax.
  static constexpr absl::Duration kQuiet = absl::Seconds(1);
  static constexpr absl::Duration kTurnMax = absl::Seconds(5);
  // A snapshot whose store hangs does not block a drain for ever.
  static constexpr absl::Duration kClaimLease = absl::Minutes(10);

  // Sets the time for all other methods.
  void Tick(absl::Duration now);

  // Makes the claim, or extends its lease.
  void Claim(uint64_t id);
  void Release(uint64_t id) { claims_.erase(id); }
  // No handover waits for these claims, until a later call leaves them out.
  void SetWaived(std::set<uint64_t> ids) { waived_ = std::move(ids); }
  // Whether a handover is waiting for the claim now.
  bool HoldsUpHandover(uint64_t id) const;
  // False while the handovers have their turn, or are about to take it.
  bool MayCut() const;

  // Returns whether a planned handover may happen now. If not, ask again in
  // every round.
  bool RequestHandover();
  // For a planned change that cannot wait, such as the stop of a server.
  void NotePlannedChange() { ++planned_changes_; }
  // Grows with each such change, and with each handover that was allowed.
  uint64_t planned_changes() const { return planned_changes_; }

 private:
  struct Lease {
    absl::Duration ends;
    bool is_awaited = false;  // handovers wait for its release
  };

  bool IsAwaited(uint64_t id) const;
  bool HasAwaitedClaim() const;
  bool WasAskedLately() const { return now_ - asked_at_ <= kQuiet; }

  std::map<uint64_t, Lease> claims_;
  std::set<uint64_t> waived_;
  bool is_waiting_ = false;  // a handover was put off since the last turn
  uint64_t planned_changes_ = 0;
  absl::Duration now_;
  absl::Duration asked_at_ = -absl::InfiniteDuration();
  absl::Duration turn_began_ = -absl::InfiniteDuration();
  absl::Duration turn_ends_ = -absl::InfiniteDuration();
};

}  // namespace paramo
