#include "worker/model/held_out_loss.h"

namespace paramo {
namespace {

// Chance exceeds this in about one run of 500.
constexpr double kStandardErrors = 3;
// On many examples, a rise can be certain and still too small to matter.
constexpr double kRelativeRiseMin = 0.002;

}  // namespace

double StandardErrorOfRise(const HeldOutLoss& before,
                           const HeldOutLoss& after) {
  constexpr size_t kParts = HeldOutLoss::kParts;
  const double rise = after.mean - before.mean;
  double squares = 0;
  for (size_t part = 0; part < kParts; ++part) {
    const double own_rise = after.parts[part] - before.parts[part];
    squares += std::pow(own_rise - rise / kParts, 2);
  }
  return std::sqrt(squares * kParts / (kParts - 1));
}

bool IsClearlyWorse(const HeldOutLoss& before, const HeldOutLoss& after) {
  const double rise = after.mean - before.mean;
  return rise > kRelativeRiseMin * before.mean &&
         rise > kStandardErrors * StandardErrorOfRise(before, after);
}

}  // namespace paramo
