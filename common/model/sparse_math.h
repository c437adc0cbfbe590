// The arithmetic that sparse models share.
#pragma once

#include <cmath>
#include <cstdint>
#include <utility>
#include <vector>

namespace paramo {

// The loss of a score, and its derivative by the score.
struct LossTerm {
  double loss;
  float slope;
};
inline LossTerm Logistic(float score, bool label) {
  // log(1 + exp(-m)) for the margin m, without overflow on either side.
  const float margin = label ? score : -score;
  const float tail = std::exp(-std::fabs(margin));
  // With doubles, log is precise enough here, and much faster than log1p.
  const double loss = std::log(1.0 + tail) + (margin < 0 ? -margin : 0.0f);
  const float p = (score >= 0 ? 1.0f : tail) / (1.0f + tail);
  return {loss, p - (label ? 1.0f : 0.0f)};
}

inline LossTerm Squared(float score, float target) {
  const double error = score - target;
  return {error * error / 2, score - target};
}

inline double Sigmoid(double logit) { return 1 / (1 + std::exp(-logit)); }

// The chance that a random positive scores above a random negative, ties
// counting half (Mann, Whitney 1947). NaN unless both kinds are there.
// `scored`: (score, is positive); sorted in place.
double Auc(std::vector<std::pair<float, bool>>& scored);

}  // namespace paramo
