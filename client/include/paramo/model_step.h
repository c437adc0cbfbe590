// Derives a model's step from the three places that count it. Trainers and
// versions both use it.
#pragma once

#include <algorithm>
#include <cstdint>

namespace paramo {
inline namespace sdk {

struct StepCounts {
  uint64_t saved = 0;  // the `step` of the last save
  // The rounds of the model's job since that save. They include empty rounds.
  uint64_t rounds_since_save = 0;
  // The step in the receipts, which only a loop over `batches` writes.
  uint64_t recorded = 0;
  bool has_recorded = false;
};

enum class StepUse {
  // A trainer continues the model. Its step must not repeat an earlier one.
  kResume,
  // A version names its step, which must not count empty rounds.
  kVersion,
};

constexpr uint64_t DeriveStep(const StepCounts& counts, StepUse use) {
  const uint64_t clocked = counts.saved + counts.rounds_since_save;
  if (!counts.has_recorded || counts.recorded < counts.saved) return clocked;
  return use == StepUse::kVersion ? counts.recorded
                                  : std::max(counts.recorded, clocked);
}

}  // namespace sdk
}  // namespace paramo
