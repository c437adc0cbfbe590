// Keeps planned handovers from interrupting a snapshot or a copy.
#pragma once

#include <cstdint>

#include "absl/status/statusor.h"
#include "absl/time/time.h"

namespace paramo {

struct CutContext;

// A claim at the HandoverTurns, from the first TryBeginCut until it is
// destroyed. Threads: one.
class PrimaryClaim {
 public:
  explicit PrimaryClaim(const CutContext& context);
  ~PrimaryClaim();
  PrimaryClaim(const PrimaryClaim&) = delete;
  PrimaryClaim& operator=(const PrimaryClaim&) = delete;

  // Returns false while handovers have their turn.
  // Errors: those of CutContext::with_core
  absl::StatusOr<bool> TryBeginCut();
  // The claim lapses without these calls.
  void NoteProgress();
  // Returns whether a planned change has happened since the last call of this
  // method or of TryBeginCut.
  bool TakeInterruption();

 private:
  const CutContext& context_;
  const uint64_t id_;
  absl::Duration renewed_at_;
  uint64_t planned_changes_ = 0;  // as last seen
  bool is_made_ = false;
};

}  // namespace paramo
