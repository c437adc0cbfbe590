#include "server/federated/privacy.h"

#include <algorithm>
#include <cmath>
#include <limits>
#include <numbers>

#include "common/federated/crypto.h"

namespace paramo::federated {
namespace {

constexpr double kInfinity = std::numeric_limits<double>::infinity();

// 1.1 to 10.9, 11 to 63, and 64 to 1,024 by doubling. Stored losses depend on
// this list.
constexpr size_t kOrders = 157;
double Order(size_t index) {
  if (index < 99) return 1.1 + 0.1 * index;
  return index < 152 ? index - 88 : size_t{64} << (index - 152);
}

double LogSum(double a, double b) {
  return std::max(a, b) + std::log1p(std::exp(-std::abs(a - b)));
}

// log E[(1 - q + q exp(z / s - 1 / (2 s^2)))^order] for a standard normal z.
// The integrand is smooth and has its mass between 0 and order / s, so the
// trapezoid rule converges exponentially, at fractional orders too.
double LogMoment(double q, double s, double order) {
  constexpr double kStep = 0.05;
  constexpr double kTail = 12;
  const double absent = std::log1p(-q);
  const double present = std::log(q) - 1 / (2 * s * s);
  const auto points = static_cast<size_t>((order / s + 2 * kTail) / kStep);
  double sum = -kInfinity;
  for (size_t i = 0; i <= points; ++i) {
    const double z = i * kStep - kTail;
    sum = LogSum(sum, order * LogSum(absent, present + z / s) - z * z / 2);
  }
  return sum + std::log(kStep / std::sqrt(2 * std::numbers::pi));
}

}  // namespace

PrivacyLoss ComputeRoundLoss(double sampling_rate, double noise) {
  PrivacyLoss loss(kOrders);
  for (size_t i = 0; i < kOrders; ++i) {
    const double moment = LogMoment(sampling_rate, noise, Order(i));
    loss[i] = std::max(moment, 0.0) / (Order(i) - 1);
  }
  return loss;
}

PrivacyLoss Compose(PrivacyLoss a, const PrivacyLoss& b) {
  a.resize(std::max(a.size(), b.size()));
  for (size_t i = 0; i < b.size(); ++i) a[i] += b[i];
  return a;
}

PrivacyLoss Greatest(PrivacyLoss a, const PrivacyLoss& b) {
  a.resize(std::max(a.size(), b.size()));
  for (size_t i = 0; i < b.size(); ++i) a[i] = std::max(a[i], b[i]);
  return a;
}

double ComputeEpsilon(const PrivacyLoss& loss, double delta) {
  double best = loss.empty() ? 0 : kInfinity;
  for (size_t i = 0; i < std::min(loss.size(), kOrders); ++i) {
    const double order = Order(i);
    best = std::min(best, loss[i] + std::log1p(-1 / order) -
                              std::log(delta * order) / (order - 1));
  }
  return std::max(best, 0.0);
}

// Box and Muller 1958.
void AddGaussianNoise(const std::string& seed, double deviation,
                      std::span<double> values) {
  KeyStream random(seed);
  for (double& value : values) {
    const double radius = std::sqrt(-2 * std::log(random.Uniform()));
    const double angle = 2 * std::numbers::pi * random.Uniform();
    value += deviation * radius * std::cos(angle);
  }
}

}  // namespace paramo::federated
