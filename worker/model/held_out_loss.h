// A model's held-out loss, in a form that tells a real change from noise.
#pragma once

#include <array>
#include <cmath>
#include <cstddef>

namespace paramo {

// The examples fall into parts by a hash of their index. Two models that are
// evaluated on the same examples can then be compared part by part, which
// cancels the noise that they share. docs/formats/model.md stores these bytes.
struct HeldOutLoss {
  // Estimates a standard error to within 1 / sqrt(2 x 63) = 9%.
  static constexpr size_t kParts = 64;

  double mean = NAN;  // the log loss or the squared error; NaN if unknown
  std::array<double, kParts> parts = {};  // they add up to `mean`
};

// Returns the standard error of after.mean - before.mean.
double StandardErrorOfRise(const HeldOutLoss& before, const HeldOutLoss& after);

// Whether the loss has risen by more than 0.2%, and by more than three standard
// errors of the difference. False if either loss is unknown.
bool IsClearlyWorse(const HeldOutLoss& before, const HeldOutLoss& after);

}  // namespace paramo
